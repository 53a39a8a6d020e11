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
	// Doubtful says that the machine had set the state aside as possibly damaged. It is used only
	// if no other source reaches as far.
	Doubtful bool
	// Err, if not nil, says why the state cannot be used.
	Err error
	// Write writes the state in the format of a snapshot (flotilla.Frozen), and fails if the state
	// is damaged. It may be called several times.
	Write func(io.Writer) error
	// Rescue, if not nil, is used if Write fails. It writes the state to w, and takes the damaged
	// parts from other states of the same group, whose paths are in others. It writes a state even
	// if parts are missing, and describes those in the Loss. It may be called several times.
	Rescue func(w io.Writer, others []string) (Loss, error)
}

// diskState is a Kept and the directory that holds it.
//
// It is one possible base of a group's history (history.go), that is, a state to which the later
// log entries are applied. For example, if the snapshots and the committed log entries reach index
// 180, but a keyspace's file includes entry 200, then the history starts from that file.
//
// A log can supply the later entries only if it has the base's last entry, with the same index and
// term. Such a log is said to continue the base.
type diskState struct {
	Kept
	dir  *directory
	loss Loss        // the data that Write leaves out
	size byteCounter // the bytes that Write writes
}

// listDiskStates asks Config.Kept for the machine states in d, and adds them to j.diskStates. For a
// state that cannot be used, it adds a note to the job's report instead.
func (j *job) listDiskStates(ctx context.Context, d *directory, cluster wire.ClusterID) error {
	if j.diskStates == nil {
		j.diskStates = map[wire.GroupID][]diskState{}
	}
	if j.cfg.Kept == nil {
		return nil
	}

	var states []Kept
	var err error
	_ = retryRead(ctx, func() error { // the errors of the last attempt are dealt with below
		states, err = j.cfg.Kept(d.path, cluster)
		all := err
		for _, state := range states {
			all = errors.Join(all, state.Err)
		}
		return all
	})
	for _, state := range states {
		if state.Err != nil {
			j.addNote("group %d: %s is not used: %v", state.Group, state.Path, j.flagUnreadable(state.Err))
		} else if state.Group != wire.MetadataGroup {
			j.diskStates[state.Group] = append(j.diskStates[state.Group], diskState{Kept: state, dir: d})
		}
	}
	return err
}

// startAtDiskState looks for intact disk states that are ahead of the committed entries in h. If
// there are any, it makes the newest of them the base of h, and returns true. If doubtful is true,
// it considers only the states that are Doubtful, and otherwise only the others.
func (j *job) startAtDiskState(ctx context.Context, h *history, doubtful bool) bool {
	all := j.diskStates[h.group]
	slices.SortStableFunc(all, func(a, b diskState) int { return cmp.Compare(b.Index, a.Index) })
	for _, state := range all {
		if state.Doubtful != doubtful || !j.isBetterBase(h, &state) {
			continue
		}
		// Even a damaged state shows that its index was committed, so record that first. Then test
		// the state by writing it out, to a writer that only counts the bytes.
		h.committed = max(h.committed, state.Index)
		err := retryRead(ctx, func() error {
			state.size = 0
			return state.Write(&state.size)
		})
		if err != nil {
			j.addNote("group %d: %s is not used as it is: %v", h.group, state.Path, j.flagUnreadable(err))
			continue
		}
		j.startAt(h, state)
		return true
	}
	return false
}

// isBetterBase reports whether state is a better base than the one that h has. It must be ahead of
// h.index, the last entry that h reaches so far.
//
// A log may have a tail: entries after h.index that are not known to be committed. A new leader
// would commit them, so they are salvaged too, unless Config.CommittedOnly is set. But if the
// state's term is unknown, no log can be shown to continue it, so choosing it gives up the tail.
// Such a state is therefore not better than a salvaged tail that reaches at least as far.
func (j *job) isBetterBase(h *history, state *diskState) bool {
	tail := h.bestTail()
	salvagesTail := tail != nil && !j.cfg.CommittedOnly
	givesUpBetterTail := state.Term == 0 && salvagesTail && tail.Last >= state.Index
	return state.Index > h.index && !givesUpBetterTail
}

// startAt makes state the base of h, and drops the ranges of log entries that h had.
func (j *job) startAt(h *history, state diskState) {
	// A state that may be damaged always gets a note on where it was found.
	if !j.omitOriginNotes || state.Doubtful {
		j.addNote("group %d: the state up to entry %d is taken from %s", h.group, state.Index, state.Path)
	}
	h.diskState = &state
	h.ranges = nil
	h.index, h.term = state.Index, state.Term
	h.lastDir, h.lastWritten = state.dir.path, modified(state.Path)

	// The state may not know its term, but a log that has the entry committed does.
	for _, r := range h.replicas {
		if term, known := r.term(h.index); known && r.commit >= h.index {
			h.term = term
		}
	}
	// If the term is still unknown, no log can be shown to continue the state. Later entries may
	// then exist, but are left out.
	h.mayEndEarly = h.term == 0
}

// restore loads the state into machine.
func (s *diskState) restore(machine flotilla.Snapshotter) error {
	return byteio.Pipe(s.Write, func(state io.Reader) error {
		return restoreWhole(machine, s.Index, state)
	})
}
