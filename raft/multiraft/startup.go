package multiraft

import (
	"errors"
	"fmt"

	"flotilla/raft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// errNoRestore says that the program's state machine cannot load the snapshot that a replica needs.
// The replica's data is intact, so this error does not wrap raft.ErrInconsistent, which would have
// the replica thrown away as damaged.
var errNoRestore = errors.New("the replica needs a snapshot, and this program's state machine has no Freeze and Restore: start a program that has them")

// errLogNotReset says that a replica has restored a snapshot, and its log has yet to be reset to
// begin after that snapshot. AddGroup cannot do that in a running engine. The text is the end of a
// sentence that resetLog begins.
var errLogNotReset = errors.New("a restart of the replica finishes it")

// restored describes the state from which a replica starts. restore fills it in step by step. state
// describes the log, which has the entries from state.First to state.Last. applied is the last
// index that the machine's state includes.
type restored struct {
	state   wire.GroupState
	applied wire.Index
	term    wire.Term // the term of the entry at applied; 0 unless a snapshot gave it
	partial bool      // the machine's state is from a Restore that read only a part
	damaged error     // what was wrong with the last snapshot that was found damaged
}

// restore reconciles a replica's machine, snapshots and log when it starts. Afterwards the log
// continues the machine's state without a gap. Its error is a *startError.
//
// The three may disagree. A machine in memory starts empty, and a machine on disk may be behind the
// beginning of the log. Also, installing a leader's snapshot takes three steps, and a crash can
// come between them:
//
//  1. The snapshot is stored.
//  2. The machine loads it (Restore).
//  3. The log is reset, or "moved", so that it begins after the snapshot.
//
// useSnapshot does whichever of the last two steps is needed, and checkLogContinues checks
// the result.
//
// A machine on disk stores only the index of its state. So the node keeps a RestoreNote of the
// machine's last Restore. The note has the snapshot's term, and says whether the state is partial,
// which means that Restore claimed success without having read the whole snapshot.
func (e *Engine) restore(cfg *GroupConfig, state wire.GroupState) (restored, error) {
	r := restored{state: state, applied: cfg.Applied}
	// cfg.Restored is the durable note of the machine's last Restore. It describes the present
	// state if the machine has applied nothing since.
	if cfg.Restored.Index != 0 && cfg.Restored.Index == cfg.Applied {
		r.term = cfg.Restored.Term
		r.partial = cfg.Restored.Partial
	}

	err := e.useSnapshot(cfg, &r)
	if err == nil {
		err = e.checkLogContinues(cfg, &r)
	}
	if err == nil {
		return r, nil
	}

	// Record in the error how far the machine got, so that another attempt can continue with the
	// same machine.
	failed := &startError{cause: err, cfg: *cfg}
	failed.cfg.Applied = r.applied
	if r.term != 0 {
		failed.cfg.Restored = RestoreNote{Index: r.applied, Term: r.term, Partial: r.partial}
	}
	return r, failed
}

// useSnapshot loads the newest stored snapshot if the machine needs it. A stored snapshot is
// complete and holds only committed entries. If the log lacks the snapshot's last entry, a crash
// has interrupted the install, and useSnapshot finishes it. If the snapshot is damaged, the store
// sets it aside, and the previous snapshot is used, provided that the log reaches back to it.
func (e *Engine) useSnapshot(cfg *GroupConfig, r *restored) error {
	if _, canRestore := cfg.Machine.(Snapshotter); !canRestore || e.cfg.Snapshots == nil {
		return nil
	}
	for {
		s, _, ok := e.cfg.Snapshots.Newest(cfg.ID)
		if !ok || s.Index+1 < r.state.First {
			return nil // There is no snapshot, or it ends before the log begins and is of no use.
		}
		err := e.startFromSnapshot(cfg, r, &s)
		if err != errTryOlderSnapshot {
			return err
		}
	}
}

// errTryOlderSnapshot tells useSnapshot that a snapshot was damaged and has been set aside.
var errTryOlderSnapshot = errors.New("the snapshot was set aside")

// startFromSnapshot brings the machine and the log in line with the stored snapshot s.
func (e *Engine) startFromSnapshot(cfg *GroupConfig, r *restored, s *wire.Snapshot) error {
	logLacks, err := e.logLacks(cfg.ID, &r.state, s)
	if err != nil {
		return err
	}

	// A machine on disk replays the log if that reaches back far enough, which is cheaper than
	// a restore.
	canReplay := !r.partial && r.applied+1 >= r.state.First
	machineIsEmpty := r.applied == 0
	crashedBeforeLoad := logLacks && r.applied < s.Index
	if machineIsEmpty || !canReplay || crashedBeforeLoad {
		err := e.loadAtStart(cfg, r, s, logLacks)
		if err != nil {
			return e.handleFailedLoad(cfg.ID, r, s, err, canReplay)
		}
	}

	if logLacks {
		return e.resetLog(cfg, r, s)
	}
	// The snapshot may know of a later membership than the log store has recorded.
	if r.applied >= s.Index && s.Membership.Index > r.state.Membership.Index {
		r.state.Membership = s.Membership
	}
	return nil
}

// handleFailedLoad decides how a start goes on after loading s has failed with err. It returns nil
// to start without a snapshot, errTryOlderSnapshot to try another, or the error that ends the
// start. canReplay says that the log alone can bring the machine up to date.
func (e *Engine) handleFailedLoad(
	id wire.GroupID,
	r *restored,
	s *wire.Snapshot,
	err error,
	canReplay bool,
) error {
	failure := fmt.Errorf("snapshot at %d: %w", s.Index, err)
	switch {
	case errors.As(err, new(*restoreError)):
		// The machine itself has failed in Restore. Its state is undefined, so no other snapshot
		// can be tried.
		return failure

	case errors.Is(err, snapshotstream.ErrCorrupt):
		e.emit(SnapshotDamaged{Group: id, Index: s.Index, Err: err})
		r.damaged = failure
		const fileOnly = true
		if e.newestReadable(id, fileOnly).Index == s.Index {
			// The store could not set the damaged snapshot aside. Another try would get it again.
			return failure
		}
		return errTryOlderSnapshot

	case errors.Is(err, wire.ErrNoSpace) && canReplay:
		// Start from the old state. The log or a leader supplies the rest.
		e.emit(SnapshotFailed{Group: id, Err: err})
		return nil
	}
	return failure
}

// loadAtStart restores the snapshot s into a machine that is not in use yet. logLacks says that the
// log does not hold the entry that s ends with. cfg.pace, if set, limits the rate at which the
// snapshot is read.
func (e *Engine) loadAtStart(cfg *GroupConfig, r *restored, s *wire.Snapshot, logLacks bool) error {
	machine := cfg.Machine.(Snapshotter)
	note := RestoreNote{Index: s.Index, Term: s.Term}
	pace := cfg.pace
	if pace == nil {
		pace = func(int) error { return nil }
	}
	// If the log will have to be moved to s, write the note before loading s. A crash may come
	// between the load and the move, and the next start then needs the note to see that the log's
	// entries may differ from the state.
	//
	// The exception is a partial state. Its note must stay until that state is replaced, so the new
	// note is written only after the load.
	if logLacks && !r.partial {
		if err := e.recordRestore(machine, cfg.ID, note); err != nil {
			return err
		}
	}

	if err := e.load(machine, cfg.ID, s, pace); err != nil {
		return err
	}
	r.applied, r.term = s.Index, s.Term
	if r.partial {
		if err := e.recordRestore(machine, cfg.ID, note); err != nil {
			return err
		}
		r.partial = false
	}
	return nil
}

// checkLogContinues returns an error unless the log continues the machine's state. It fails if
// entries are missing between the two, if the state is partial, or if the log has another term at
// the state's index than the snapshot had from which the state was restored.
func (e *Engine) checkLogContinues(cfg *GroupConfig, r *restored) error {
	var why string
	kind := raft.ErrInconsistent
	_, canRestore := cfg.Machine.(Snapshotter)
	term, err := e.cfg.Log.Term(cfg.ID, r.applied)
	hasGap := r.applied+1 < r.state.First
	termsDiffer := err == nil && r.term != 0 && term != r.term
	switch {
	case hasGap && !canRestore:
		return errNoRestore
	case hasGap:
		why = fmt.Sprintf("the log begins after %d, the state machine has applied %d, and no local snapshot covers the gap",
			r.state.First-1, r.applied)
		if cfg.Referable && len(r.state.Membership.Members()) > 1 {
			// For a machine that is Referable, the engine's caller reacts to ErrNoState by fetching
			// the state from a peer. That helps only if the group has other members.
			kind = ErrNoState
		}
	case r.partial:
		why = fmt.Sprintf("the state machine has kept only a part of the snapshot at %d, and no snapshot is here to replace it",
			r.applied)
	case termsDiffer:
		why = fmt.Sprintf("the state machine has restored a snapshot that ends with entry %d of term %d, the log has term %d there, and the snapshot is gone",
			r.applied, r.term, term)
	default:
		return nil
	}

	if r.damaged != nil {
		return fmt.Errorf("%w: %s; %w", kind, why, r.damaged)
	}
	return fmt.Errorf("%w: %s", kind, why)
}

// logLacks reports whether a log does not hold the entry that a snapshot ends with.
func (e *Engine) logLacks(id wire.GroupID, state *wire.GroupState, s *wire.Snapshot) (bool, error) {
	if s.Index > state.Last {
		return true, nil
	}
	term, err := e.cfg.Log.Term(id, s.Index)
	if err != nil {
		return false, fmt.Errorf("term of entry %d: %w", s.Index, err)
	}
	return term != s.Term, nil
}

// resetLog makes the log begin after s, which the machine has restored.
func (e *Engine) resetLog(cfg *GroupConfig, r *restored, s *wire.Snapshot) error {
	id := r.state.Group
	commit := cfg.commit
	// In a started engine, only the goroutine that writes the log may commit to the store. There
	// are three cases:
	//   - RestartGroup has set cfg.commit to a function that goes through that goroutine. Use it.
	//   - The engine has not started. Commit to the store directly.
	//   - AddGroup was called in a started engine. Fail, because the caller may be one of the
	//     engine's workers, which must not wait for the log writer.
	if commit == nil && e.started.Load() {
		return fmt.Errorf("a crash cut off the install of the snapshot at %d: %w", s.Index, errLogNotReset)
	}
	if commit == nil {
		commit = func(u wire.LogUpdate) error { return e.cfg.Log.Commit([]wire.LogUpdate{u}) }
	}
	if err := commit(raft.MoveTo(id, r.state.HardState, *s, s.Term)); err != nil {
		return fmt.Errorf("move the log to the snapshot at %d: %w", s.Index, err)
	}
	r.state, _ = e.cfg.Log.State(id)
	e.emit(SnapshotInstalled{Group: id, Snapshot: *s})
	return r.state.Err
}
