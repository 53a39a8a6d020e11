package salvage

import (
	"cmp"
	"context"
	"errors"
	"io"
	"slices"

	"flotilla"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
)

// Kept is the on-disk state that a Durable machine has left in a data directory. It holds only
// committed entries, as a snapshot does.
type Kept struct {
	Path  string
	Group flotilla.GroupID
	// Index is the last entry that the state includes. Term is that entry's, or 0 if it is
	// not known.
	Index flotilla.Index
	Term  flotilla.Term
	// Doubtful says that the machine had quarantined the state as possibly damaged. It is used only
	// if nothing else leads as far.
	Doubtful bool
	// Err, if not nil, says why the state cannot be used.
	Err error
	// Write writes the state as Frozen.WriteTo would, and fails if it is damaged. It may be called
	// several times.
	Write func(io.Writer) error
	// Rescue, if not nil, repairs a state whose Write fails. It takes what is damaged from the
	// group's states at the paths others. It writes a state even if parts are missing, and says
	// which. It may be called several times.
	Rescue func(w io.Writer, others []string) (Loss, error)
}

// diskState is a Kept and the directory that holds it.
type diskState struct {
	Kept
	dir  *directory
	loss Loss        // what Write leaves out
	size byteCounter // of what Write writes
}

func (j *job) listDiskStates(ctx context.Context, d *directory, cluster wire.ClusterID) error {
	if j.cfg.Kept == nil {
		return nil
	}
	if j.diskStates == nil {
		j.diskStates = map[wire.GroupID][]diskState{}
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
			j.addNote("group %d: %s is not used: %v", k.Group, k.Path, j.explain(k.Err))
		} else if k.Group != wire.MetadataGroup {
			j.diskStates[k.Group] = append(j.diskStates[k.Group], diskState{Kept: k, dir: d})
		}
	}
	return err
}

// startAtDiskState makes the newest intact state of a machine the base, if it is ahead of the
// committed entries in h. It reports whether it has done so. It considers either the Doubtful
// states or the others.
func (j *job) startAtDiskState(ctx context.Context, h *history, suspect bool) bool {
	all := j.diskStates[h.group]
	slices.SortStableFunc(all, func(a, b diskState) int { return cmp.Compare(b.Index, a.Index) })
	for _, k := range all {
		if k.Doubtful != suspect || !j.leadsFurther(h, &k) {
			continue
		}
		h.committed = max(h.committed, k.Index)
		err := retryRead(ctx, func() error {
			k.size = 0
			return k.Write(&k.size)
		})
		if err != nil {
			j.addNote("group %d: %s is not used as it is: %v", h.group, k.Path, j.explain(err))
			continue
		}
		j.startAt(h, k)
		return true
	}
	return false
}

// leadsFurther reports whether k is a better base than that of h. A log that goes as far serves
// better than a state whose term is unknown, because no log would continue that.
func (j *job) leadsFurther(h *history, k *diskState) bool {
	tail := h.bestTail()
	return k.Index > h.index && (k.Term != 0 || j.cfg.CommittedOnly || tail == nil || tail.Last < k.Index)
}

func (j *job) startAt(h *history, k diskState) {
	if !j.terse || k.Doubtful {
		j.addNote("group %d: the state up to entry %d is taken from %s", h.group, k.Index, k.Path)
	}
	h.diskState, h.ranges, h.index, h.term, h.from, h.written = &k, nil, k.Index, k.Term, k.dir.path, modified(k.Path)
	for _, r := range h.replicas {
		if term, known := r.term(h.index); known && r.commit >= h.index {
			h.term = term
		}
	}
	h.cut = h.term == 0 // without the term, no log can be shown to continue the state
}

// restore gives the state to machine.
func (k *diskState) restore(machine flotilla.Snapshotter) error {
	return byteio.Pipe(k.Write, func(state io.Reader) error {
		return restoreWhole(machine, k.Index, state)
	})
}
