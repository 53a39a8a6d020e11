package link

import (
	"context"

	"flotilla"
	"flotilla/internal/format/record"
	"flotilla/internal/link/linkwire"
)

// linkNotes is what a runner's successors must know, though the machine need not. It is stored in linkwire.Source.Options.
type linkNotes struct {
	// Restored says how the source has contradicted the copy. Later writes and compactions there can erase the evidence.
	Restored string `cut:"note"`
	// Discard is the group of a diverged copy that an administrator wants replaced.
	Discard flotilla.GroupID
	// Flotilla says that the source is a keyspace, and not etcd.
	Flotilla bool
}

var notesCodec = record.Codec{Limits: record.Limits{"note": maxNote}}

func notesOf(l linkwire.Link) (n linkNotes) {
	if len(l.Options) > 0 && notesCodec.Unmarshal(l.Options, &n) != nil {
		return linkNotes{Restored: "what earlier leaders knew of the source cannot be read"}
	}
	return n
}

// configure commits what edit makes of the link's settings and notes.
func (r *runner) configure(ctx context.Context, edit func(*linkwire.Source, *linkNotes)) error {
	r.configuring.Lock()
	defer r.configuring.Unlock()
	l := r.link()
	notes := notesOf(l)
	edit(&l.Source, &notes)
	if l.Options = nil; notes != (linkNotes{}) {
		l.Options = notesCodec.Marshal(&notes)
	}
	_, err := r.change(ctx, linkwire.Change{Step: linkwire.Configure, Source: l.Source})
	return err
}

// noteRestored stores why the source counts as restored, or with "" that it no longer does. The first reason stays.
func (r *runner) noteRestored(ctx context.Context, reason string) error {
	if (notesOf(r.link()).Restored == "") == (reason == "") {
		return nil
	}
	return r.configure(ctx, func(_ *linkwire.Source, n *linkNotes) { n.Restored = reason })
}
