package multiraft

import (
	"errors"
	"fmt"

	"flotilla/raft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// errNoRestore is a fault of the program. It is not raft.ErrInconsistent, which would have the replica thrown away as damaged.
var errNoRestore = errors.New("the replica needs a snapshot, and this program's state machine has no Freeze and Restore: start a program that has them")

// restored is the state from which a replica starts.
type restored struct {
	state   wire.GroupState
	applied wire.Index
	term    wire.Term // of the entry at applied
}

// restore reconciles a replica's machine, snapshots and log when it starts.
// A stored snapshot is complete and holds only committed entries. If the log lacks its last entry, a crash interrupted the
// install, and restore finishes it. If the snapshot is damaged, the store sets it aside, and the previous one serves if the log
// reaches back to it. If a gap remains between the machine and the log's start, the replica cannot run.
func (e *Engine) restore(cfg *GroupConfig, state wire.GroupState) (restored, error) {
	r := restored{state: state, applied: cfg.Applied}
	machine, _ := cfg.Machine.(Snapshotter)
	var spoiled error
	for machine != nil && e.cfg.Snapshots != nil {
		s, _, ok := e.cfg.Snapshots.Newest(cfg.ID)
		if !ok || s.Index+1 < r.state.First {
			break // too old to be of use
		}
		lacks, err := e.lacks(cfg.ID, &r.state, &s)
		if err != nil {
			return r, err
		}
		// A machine on disk replays the log if that reaches back far enough, which is cheaper than a restore.
		if r.applied == 0 || r.applied+1 < r.state.First || lacks && r.applied < s.Index {
			err := e.load(machine, nil, cfg.ID, s.Index)
			if errors.Is(err, snapshotstream.ErrCorrupt) {
				e.emit(SnapshotDamaged{Group: cfg.ID, Index: s.Index, Err: err})
				spoiled = fmt.Errorf("snapshot at %d: %w", s.Index, err)
				if at, _ := e.newest(cfg.ID); at == s.Index {
					return r, spoiled // the store could not set it aside, so this loop would never end
				}
				continue
			}
			if errors.Is(err, wire.ErrNoSpace) && r.applied+1 >= r.state.First {
				e.emit(SnapshotFailed{Group: cfg.ID, Err: err})
				break // start from the old state; a leader will offer the snapshot again
			}
			if err != nil {
				return r, fmt.Errorf("snapshot at %d: %w", s.Index, err)
			}
			r.applied, r.term = s.Index, s.Term
		}
		if lacks {
			if err := e.moveLog(&r, &s); err != nil {
				return r, err
			}
		} else if r.applied >= s.Index && s.Membership.Index > r.state.Membership.Index {
			r.state.Membership = s.Membership
		}
		break
	}
	if r.applied+1 < r.state.First {
		if machine == nil {
			return r, errNoRestore
		}
		gap := fmt.Errorf("%w: the log begins after %d, the state machine has applied %d, and no snapshot is here that reaches from there to here",
			raft.ErrInconsistent, r.state.First-1, r.applied)
		if spoiled != nil {
			gap = fmt.Errorf("%w; %w", gap, spoiled)
		}
		return r, gap
	}
	return r, nil
}

// lacks reports whether a log does not hold the entry that a snapshot ends with.
func (e *Engine) lacks(id wire.GroupID, state *wire.GroupState, s *wire.Snapshot) (bool, error) {
	if s.Index > state.Last {
		return true, nil
	}
	term, err := e.cfg.Log.Term(id, s.Index)
	if err != nil {
		return false, fmt.Errorf("term of entry %d: %w", s.Index, err)
	}
	return term != s.Term, nil
}

// moveLog makes the log begin after s, which the machine has restored.
func (e *Engine) moveLog(r *restored, s *wire.Snapshot) error {
	id := r.state.Group
	if e.started.Load() {
		return fmt.Errorf("a crash cut off the install of the snapshot at %d: start the node again to finish it", s.Index)
	}
	if err := e.cfg.Log.Commit([]wire.LogUpdate{raft.MoveTo(id, r.state.HardState, *s, s.Term)}); err != nil {
		return fmt.Errorf("move the log to the snapshot at %d: %w", s.Index, err)
	}
	r.state, _ = e.cfg.Log.State(id)
	e.emit(SnapshotInstalled{Group: id, Snapshot: *s})
	return r.state.Err
}
