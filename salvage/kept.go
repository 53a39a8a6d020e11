package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla"
	"flotilla/raft/wire"
)

// Kept is the state that a Durable machine has left in a data directory. It holds only committed entries, as a snapshot does.
type Kept struct {
	Path  string
	Group flotilla.GroupID
	// Index is the last entry that the state includes. Term is that entry's, or 0 if it is not known.
	Index flotilla.Index
	Term  flotilla.Term
	// Doubtful says that the machine had set the state aside as possibly damaged. It is used only if nothing else leads as far.
	Doubtful bool
	// Err, if not nil, says why the state cannot be used.
	Err error
	// Write writes the state as Frozen.WriteTo would, and fails if it is damaged. It may be called several times.
	Write func(io.Writer) error
	// Rescue, if not nil, is tried if Write fails. It takes what is damaged from the group's states at the paths others. It writes
	// a state even if parts are missing, and says which. It may be called several times.
	Rescue func(w io.Writer, others []string) (Loss, error)
}

// kept is a Kept and the directory that holds it.
type kept struct {
	Kept
	dir  *directory
	loss Loss        // what Write leaves out
	size byteCounter // of what Write writes
}

func (j *job) listKept(ctx context.Context, d *directory, cluster wire.ClusterID) error {
	if j.cfg.Kept == nil {
		return nil
	}
	if j.kept == nil {
		j.kept = map[wire.GroupID][]kept{}
	}
	var states []Kept
	var err error
	_ = retryRead(ctx, func() error { // the errors of the last attempt are dealt with below
		states, err = j.cfg.Kept(d.path, cluster)
		all := err
		for _, k := range states {
			all = errors.Join(all, k.Err)
		}
		return all
	})
	for _, k := range states {
		if k.Err != nil {
			j.note("group %d: %s is not used: %v", k.Group, k.Path, j.explain(k.Err))
		} else if k.Group != wire.MetadataGroup {
			j.kept[k.Group] = append(j.kept[k.Group], kept{Kept: k, dir: d})
		}
	}
	return err
}

// startAtKept makes the newest intact state of a machine the base, if it is ahead of the committed entries in h. It reports whether it
// has done so. It considers either the Doubtful states or the others.
func (j *job) startAtKept(ctx context.Context, h *history, doubtful bool) bool {
	all := j.kept[h.group]
	slices.SortStableFunc(all, func(a, b kept) int { return cmp.Compare(b.Index, a.Index) })
	for _, k := range all {
		if k.Doubtful != doubtful || !j.leadsFurther(h, &k) {
			continue
		}
		h.committed = max(h.committed, k.Index)
		err := retryRead(ctx, func() error {
			k.size = 0
			return k.Write(&k.size)
		})
		if err != nil {
			j.note("group %d: %s is not used as it is: %v", h.group, k.Path, j.explain(err))
			continue
		}
		j.startAt(h, k)
		return true
	}
	return false
}

// leadsFurther reports whether k is a better base than that of h. A log that goes as far serves better than a state whose term is
// unknown, because no log would continue that.
func (j *job) leadsFurther(h *history, k *kept) bool {
	tail := h.bestTail()
	return k.Index > h.index && (k.Term != 0 || j.cfg.CommittedOnly || tail == nil || tail.Last < k.Index)
}

func (j *job) startAt(h *history, k kept) {
	j.note("group %d: the state up to entry %d is taken from %s", h.group, k.Index, k.Path)
	h.kept, h.ranges, h.index, h.term, h.from, h.written = &k, nil, k.Index, k.Term, k.dir.path, modified(k.Path)
	for _, r := range h.replicas {
		if term, known := r.term(h.index); known && r.commit >= h.index {
			h.term = term
		}
	}
	h.cut = h.term == 0 // without the term, no log can be shown to continue the state
}

// restore gives the state to machine.
func (k *kept) restore(machine flotilla.Snapshotter) error {
	r, w := io.Pipe()
	written := make(chan struct{})
	go func() {
		defer close(written)
		w.CloseWithError(k.Write(w))
	}()
	defer func() { <-written }()
	defer r.Close()
	return restoreWhole(machine, k.Index, r)
}
