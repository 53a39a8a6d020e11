// Package carry applies the table of package property to the head of a keyspace's state and to the
// catalog, and writes the notes that a recovery, a restore or a copy prints.
//
//	head.go     what a path does to a head
//	values.go   the properties of a tenant and of a cluster as texts, and the notes on those that a path drops
//	missing.go  what status says of protections that are not back
package carry

import (
	"bytes"
	"io"
	"slices"
	"strings"

	"flotilla/internal/format/property"
	"flotilla/internal/link/linkwire"
	"flotilla/mvcc/state"
)

// Outcome says what a path has done to a head.
type Outcome struct {
	// Notes are sentences for the operator.
	Notes []string
	// LostSource has the URLs of a source to which the tenant was linked, and no longer is.
	LostSource string
	// Follows says that the result follows a source.
	Follows bool
}

// Peek returns the head of the state in r, and a reader of all of r. That reader is valid after an
// error too.
func Peek(r io.Reader) (_ state.Head, whole io.Reader, _ error) {
	var seen bytes.Buffer
	saved, err := state.NewReader(io.TeeReader(r, &seen))
	whole = io.MultiReader(&seen, r)
	if err != nil {
		return state.Head{}, whole, err
	}
	return saved.Head(), whole, nil
}

// Head turns a saved head into the one that a path gives the keyspace. live is the head of the
// keyspace that is replaced, or nil if that is not known. raise sets the revision. It is not called
// for a keyspace that follows a source, whose revisions are the source's.
func Head(path property.Path, h, live *state.Head, raise func(*state.Head) error) (o Outcome, _ error) {
	saved := *h
	was, err := linkwire.Read([]byte(saved.Link))
	if err != nil {
		return o, state.ErrInvalid
	}

	h.Link = "" // if the live link is not known, the saved one must not take its place
	property.Tenant.Carry(path, h, &saved, live)
	switch {
	case path == property.FromBackup:
		h.Link = string(was.Recovered().Append(nil))
	case path == property.WholeCluster:
		h.Link = string(was.Inherit().Append(nil))
	case path == property.OverLive && live != nil:
		h.Alarms = withFences(saved.Alarms, live.Alarms)
	}

	now, err := linkwire.Read([]byte(h.Link))
	if err != nil {
		return o, err
	}

	o.Follows, o.Notes = now.Follows(), linkNotes(path, was, now)
	// only a link replaces a placeholder by the real TTL
	if hadLeases := saved.Stamp > 0; hadLeases && was.Follows() && !now.Follows() {
		o.Notes = append(o.Notes, "the original was following a source: "+
			linkwire.LeaseWarning("a lease that was granted there in the last seconds"))
	}

	// A live keyspace without a link has ended the saved one on purpose.
	if was.State != linkwire.None && now.State == linkwire.None && path != property.Copy && live == nil {
		o.LostSource = strings.Join(was.Endpoints, ",")
	}
	if h.Fenced() {
		o.Notes = append(o.Notes, "the keyspace is fenced by the alarm CORRUPT of a switch, and takes no writes: "+
			"run `etcdctl alarm disarm` only if the keyspace that has taken over from it is given up")
	}
	if live != nil {
		o.Notes = append(o.Notes, revertedNotes(path, h, live)...)
	}
	if o.Follows {
		return o, nil
	}
	return o, raise(h)
}

// withFences returns the saved alarms with the fences among the live ones. If there are too many,
// the live ones win.
func withFences(saved, live []state.Alarm) (all []state.Alarm) {
	for _, a := range live {
		if a.IsFence() && !slices.Contains(saved, a) {
			all = append(all, a)
		}
	}
	all = append(all, saved...)
	return all[:min(len(all), state.MaxAlarms)]
}

func linkNotes(path property.Path, was, now linkwire.Link) (notes []string) {
	switch {
	case was.State == linkwire.None:
	case now.State == linkwire.None:
		notes = append(notes, "the original was linked to a source; this keyspace is not, and takes writes of its own")
	case now.State == linkwire.Diverged:
		notes = append(notes, "the keyspace does not serve, because its link has diverged: "+now.Reason)
	case now.Follows() && path == property.WholeCluster:
		notes = append(notes, "the keyspace goes on following its source, with the source's revisions; "+
			"this may be a drill, so `keyspace switch --source-lost` will not fence that source")
	case now.Follows():
		notes = append(notes, "the keyspace goes on following its source, with the source's revisions")
	}
	if was.Forward && now.Follows() && !now.Forward {
		notes = append(notes, "the keyspace no longer forwards writes to its source: `flotilla keyspace follow NAME --forward` turns that on again")
	}
	return notes
}

// revertedNotes names the properties that a path has set back to the saved ones.
func revertedNotes(path property.Path, h, live *state.Head) []string {
	var reverted property.Table
	for _, p := range property.Tenant {
		if p.Rules[path] == property.Saved && !p.Bookkeeping && headValue(p, h) != headValue(p, live) {
			reverted = append(reverted, p)
		}
	}
	if len(reverted) == 0 {
		return nil
	}
	return []string{"now as saved, and no longer as in the keyspace that was replaced: " + reverted.Names()}
}
