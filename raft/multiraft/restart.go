package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A replica whose machine or log fails is quarantined: it is taken out of service, and the error is
// kept as its fault. Some faults are transient. This file tells those from the others (Passing),
// and replaces such a replica without a restart of the node. RestartGroup takes these steps:
//
//  1. It waits until the old replica has stopped using its machine and its log (quiesce).
//  2. It asks the caller for a configuration, with the old machine or a new one.
//  3. It builds a new replica from that machine, the snapshots and the log.
//  4. It has the group's worker put the new replica in the place of the old one (replace).

// ErrReopen, if a replica's fault wraps it, says that a new machine may work where this one
// has failed.
var ErrReopen = errors.New("the state machine is to be opened again")

// ErrNoState, if a replica's fault wraps it, says that the log is intact but cannot be applied:
// both the machine's state and the local snapshots end before the log begins. RestartGroup succeeds
// once a snapshot that closes this gap has been fetched from any peer. The error occurs only in
// groups whose snapshots may refer to the machine's file instead of copying it
// (GroupConfig.Referable).
var ErrNoState = errors.New("the replica waits for the state of a peer")

// ErrLogUnread, if a replica's fault wraps it, says that the disk failed a read of the log, and
// that the replica cannot simply start again with a new machine.
var ErrLogUnread = errors.New("the disk failed a read of the log")

// afterFailedRead returns the cause to report if the disk fails a read of the log of m's replica.
// That error may be transient, so normally the cause is ErrReopen, and the replica is restarted
// with a new machine.
//
// A restart does not close the earlier machine. If that machine has a Close method, it may hold
// resources that its successor needs, so the cause is ErrLogUnread. A FileMachine and a Replaceable
// are the exceptions: they expect to be replaced without being closed.
func afterFailedRead(m StateMachine) error {
	_, hasClose := m.(io.Closer)
	_, isFileMachine := m.(FileMachine)
	_, isReplaceable := m.(Replaceable)
	if hasClose && !isFileMachine && !isReplaceable {
		return ErrLogUnread
	}
	return ErrReopen
}

// Replaceable is a machine with a Close method whose resources the engine's caller frees before it
// makes a successor.
type Replaceable interface {
	// ExpectsReplacement only marks the type. It is never called.
	ExpectsReplacement()
}

// startError says why a replica could not be started from its machine, snapshots and log.
type startError struct {
	cause error
	// cfg describes the machine as the failed start has left it, so that the next start can use
	// that machine.
	cfg GroupConfig
}

func (e *startError) Error() string { return e.cause.Error() }
func (e *startError) Unwrap() error { return e.cause }

// Passing reports whether err, the fault of a replica, is transient, so that RestartGroup may bring
// the replica back. That is so for ErrReopen and ErrNoState. It is also so if the replica's start
// has failed for a transient reason, and has left the machine intact.
func Passing(err error) bool {
	if errors.Is(err, ErrReopen) || errors.Is(err, ErrNoState) {
		return true
	}
	// A *restoreError says that the machine's Restore has failed and left its state undefined.
	machineIntact := errors.As(err, new(*startError)) && !errors.As(err, new(*restoreError))
	if !machineIntact {
		return false
	}
	// errLogNotReset means that the log has yet to be moved to a restored snapshot, which a restart
	// does. ErrNotHeld means that a newer snapshot has replaced the one that was to be loaded.
	return Obstacle(err) || errors.Is(err, errLogNotReset) || errors.Is(err, snapshotstream.ErrNotHeld)
}

// Obstacle reports whether err is a failure of the environment that says nothing about the data:
// disk space, descriptors or memory were short, or the disk did not answer.
func Obstacle(err error) bool {
	errno, _ := errors.AsType[syscall.Errno](err)
	return errors.Is(err, wire.ErrNoSpace) || fileutil.IsDiskFull(err) ||
		errno == syscall.EMFILE || errno == syscall.ENFILE || errno == syscall.ENOMEM || errno == syscall.EIO
}

// Restart says how RestartGroup makes the new replica.
type Restart struct {
	// Config returns the new replica's configuration. It is called once nothing uses the old
	// replica's machine. RestartGroup does not close that machine. If the machine can serve again,
	// intact is a configuration that contains it. Otherwise intact is nil.
	Config func(intact *GroupConfig) GroupConfig
	// Pace is called with the size of each chunk that is read from a snapshot. It may sleep to
	// limit the rate. If it returns an error, the restart fails.
	Pace func(bytes int) error
}

// RestartGroup does for one replica that is out of service what a restart of the node would do. The
// replica keeps its log, and with it its votes, and needs no peer. It stays out of service until
// the new replica is restored, which takes as long as a snapshot takes to load. A nil error means
// that the new replica has taken the old one's place. Its status then says whether it serves. The
// engine must have been started.
func (e *Engine) RestartGroup(ctx context.Context, id wire.GroupID, r Restart) error {
	// Keep other creations, restarts and removals of the group out. Nobody needs a callback at
	// the end.
	done, ok := e.lockGroup(id, func(error) {})
	if !ok {
		return busyError(id)
	}
	defer done(nil)

	old, err := e.group(id)
	if err != nil {
		return err
	}

	fault := old.fault.Load()
	if fault == nil {
		return old.errorf(wire.CodeConflict, "the replica here is in service")
	}
	if err := e.await(ctx, id, old.quiesce); err != nil {
		return err
	}

	cfg := r.Config(intactConfig(fault))
	// The configuration must be for this group. It may lack a machine only if Fault says why.
	if cfg.ID != id || (cfg.Machine == nil && cfg.Fault == nil) {
		return fmt.Errorf("restart group %d: state machine is missing", id)
	}

	// A replica numbers its rounds of reads from a start that depends on its seed. The salt changes
	// that seed, so that a late answer to a read of the old replica cannot confirm a read of the
	// new one. The salt includes the old replica's next round number, so it differs with each
	// restart.
	cfg.salt = mix(old.reads.next, uint64(e.ticks.Load()))
	cfg.pace = r.Pace
	// In a running engine, the start of the replica must write to the log through the group's
	// worker and the log writer.
	cfg.commit = func(u wire.LogUpdate) error { return e.commitThroughWorker(ctx, id, u) }
	e.askForProgress(&cfg)
	g, err := e.newGroup(cfg)
	if err != nil {
		return fmt.Errorf("restart group %d: %w", id, err)
	}

	// The new replica exists, so wait until it has replaced the old one, even if the caller
	// gives up.
	return e.await(context.WithoutCancel(ctx), id, func(onDone func(error)) {
		e.enqueueTask(id, onDone, func(w *worker) {
			w.replace(old, g)
			onDone(nil)
		})
	})
}

// intactConfig returns a configuration with the machine of the replica that has this fault, or nil
// if that machine cannot serve again. It can if the replica failed to start for a transient reason,
// unless that reason (ErrReopen) itself asks for a new machine.
func intactConfig(fault error) *GroupConfig {
	start, failedToStart := errors.AsType[*startError](fault)
	if !failedToStart || !Passing(fault) || errors.Is(fault, ErrReopen) {
		return nil
	}
	return new(start.cfg)
}

// commitThroughWorker has the worker of group id write u to the log, and waits until it is durable.
func (e *Engine) commitThroughWorker(ctx context.Context, id wire.GroupID, u wire.LogUpdate) error {
	return e.await(ctx, id, func(onDone func(error)) {
		e.enqueueTask(id, onDone, func(w *worker) {
			w.commitUpdates(func() { onDone(nil) }, u)
		})
	})
}

// quiesce waits for a quarantined replica g to come to rest. It calls onDone once g's machine is no
// longer called, and the last updates of g's Raft core are in the log. Without that wait, the new
// replica could start from a log that is still changing.
func (g *group) quiesce(onDone func(error)) {
	e := g.e
	flushLog := func(w *worker) {
		// The store takes no update of a damaged log, so there is nothing to wait for.
		if state, _ := e.cfg.Log.State(g.id); state.Err != nil {
			onDone(nil)
			return
		}
		// An empty update is durable once all earlier updates of the group are.
		w.commitUpdates(func() { onDone(nil) }, wire.LogUpdate{Group: g.id})
	}
	// The function runs after all jobs that are still queued for g's machine.
	queued := e.appliers.submitLast(g, func() {
		// Wait for the concurrent queries in progress. Later ones see the fault.
		release := g.excludeReaders()
		release()
		// The quarantine has already queued a task that takes g off its worker, and submits the
		// core's last updates. That task runs before flushLog, so those updates reach the log
		// before flushLog's empty one.
		e.enqueueTask(g.id, onDone, flushLog)
	})
	if !queued {
		onDone(g.stoppedError())
	}
}

// replace puts g in the place of old, which is out of service.
func (w *worker) replace(old, g *group) {
	w.removeGroup(old)
	w.e.stats.quarantined.Add(^uint64(0)) // Subtract one, because old is gone.
	w.e.groups.Store(g.id, g)
	w.e.awake.Store(g, nil)
	// If the log was found damaged while g was being restored, the report went to old. It was lost
	// there, because a replica keeps only its first fault. So ask the log again. Later reports
	// reach g.
	if state, _ := w.e.cfg.Log.State(g.id); state.Err != nil {
		g.quarantine(state.Err)
		w.evict(g)
	}
	w.addGroup(g)
	g.changed()
}
