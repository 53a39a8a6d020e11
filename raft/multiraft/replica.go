package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// CreateGroup durably creates and starts this node's replica of a group whose first membership is
// origin. An existing replica is left alone. If only its log exists, as after a crash or a call of
// LayGroup, the replica starts from that log. If ctx ends, the work goes on, and further calls for
// the group get CodeOverloaded until it is done. But the call waits for the machine's Progress.
//
// Only a group's worker may submit updates to the group's log. So creating or removing a replica
// takes several steps on different goroutines, and each operation in this file has the same form:
//  1. The exported method calls an unexported one with a callback, and waits for the callback
//     (await).
//  2. The unexported method locks the group against other such operations (lockGroup).
//  3. Each step starts the next. The last step unlocks the group, and calls the callback.
func (e *Engine) CreateGroup(ctx context.Context, cfg GroupConfig, origin wire.Membership) error {
	return e.await(ctx, cfg.ID, func(onDone func(error)) { e.createGroup(cfg, origin, onDone) })
}

// HasGroup reports whether a group has a replica here. While one is being created or removed, the
// error is CodeOverloaded.
func (e *Engine) HasGroup(id wire.GroupID) (bool, error) {
	if _, locked := e.lockedGroups.Load(id); locked {
		return false, busyError(id)
	}
	return e.lookup(id) != nil, nil
}

// createGroup does the work of CreateGroup, and reports the result to onDone, which must not block.
func (e *Engine) createGroup(cfg GroupConfig, origin wire.Membership, onDone func(error)) {
	done, ok := e.lockGroup(cfg.ID, onDone)
	if !ok {
		return
	}

	_, exists := e.cfg.Log.State(cfg.ID)
	switch {
	case e.lookup(cfg.ID) != nil:
		done(nil)
		return
	case cfg.Machine == nil && cfg.Fault == nil:
		// Only a replica that is added out of service (cfg.Fault) may lack a machine.
		done(fmt.Errorf("create group %d: state machine is missing", cfg.ID))
		return
	case exists:
		done(e.AddGroup(cfg))
		return
	}

	e.askForProgress(&cfg) // here, because the last step runs on a worker, which other groups share
	update := wire.LogUpdate{Group: cfg.ID, Create: true, SetMembership: true, Membership: origin}
	// First drop any snapshots of an earlier replica, which a crash may have left.
	e.dropSnapshots(cfg.ID, func(err error) {
		if err != nil {
			done(fmt.Errorf("create group %d: remove old snapshots: %w", cfg.ID, err))
			return
		}
		e.enqueueTask(cfg.ID, done, func(w *worker) {
			w.commitUpdates(func() { done(e.addGroup(cfg)) }, update)
		})
	})
}

// LayGroup durably creates the log of group id without starting a replica. The log begins after
// snapshot s, with s.Membership in effect. s must be in the snapshot store already. A later
// CreateGroup starts the replica from that log. Errors are those of CreateGroup, and CodeConflict
// if a log exists.
func (e *Engine) LayGroup(ctx context.Context, id wire.GroupID, s wire.Snapshot) error {
	return e.await(ctx, id, func(onDone func(error)) { e.createLog(id, s, onDone) })
}

// createLog does the work of LayGroup, and reports the result to onDone, which must not block.
func (e *Engine) createLog(id wire.GroupID, s wire.Snapshot, onDone func(error)) {
	done, ok := e.lockGroup(id, onDone)
	if !ok {
		return
	}
	if _, exists := e.cfg.Log.State(id); exists || e.lookup(id) != nil {
		done(&wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the group already has a log on this node",
		})
		return
	}
	// Create an empty log, and move it to the snapshot in the same commit.
	create := wire.LogUpdate{Group: id, Create: true, SetMembership: true}
	reset := raft.MoveTo(id, wire.HardState{}, s, s.Term)
	e.enqueueTask(id, done, func(w *worker) { w.commitUpdates(func() { done(nil) }, create, reset) })
}

// lockGroup reserves group id for one creation, restart or removal. If another is in progress, it
// calls onDone with an error and returns false. Otherwise the operation must end with a call of
// done, even if its caller has cancelled. done frees the group and calls onDone.
func (e *Engine) lockGroup(id wire.GroupID, onDone func(error)) (done func(error), ok bool) {
	if _, exists := e.lockedGroups.LoadOrStore(id, true); exists {
		onDone(busyError(id))
		return nil, false
	}
	return func(err error) {
		e.lockedGroups.Delete(id)
		onDone(err)
	}, true
}

// enqueueTask has the worker of group id run do. If the engine has stopped, it calls refused
// instead.
func (e *Engine) enqueueTask(id wire.GroupID, refused func(error), do task) {
	if !e.workerOf(id).inbox.enqueueTask(do) {
		refused(&wire.Error{Code: wire.CodeStopped, Group: id})
	}
}

func busyError(id wire.GroupID) *wire.Error {
	return &wire.Error{
		Code:   wire.CodeOverloaded,
		Group:  id,
		Detail: "its replica here is being created or removed",
	}
}

// RemoveGroup removes this node's replica of a group. It closes the state machine, durably drops
// the log, and then drops the snapshots. It also drops a log or snapshots that have no replica. If
// it returns nil, no replica exists or is being created.
//
// Waiting commands that are in the log fail with CodeUnknownOutcome, and other requests with
// CodeUnknownGroup. Peers are told that the group is unknown. If ctx ends, the work goes on, and
// further calls for the group get CodeOverloaded until it is done.
func (e *Engine) RemoveGroup(ctx context.Context, id wire.GroupID) error {
	return e.await(ctx, id, func(onDone func(error)) { e.removeGroup(id, onDone) })
}

// removeGroup does the work of RemoveGroup, and reports the result to onDone, which must not block.
func (e *Engine) removeGroup(id wire.GroupID, onDone func(error)) {
	done, ok := e.lockGroup(id, onDone)
	if !ok {
		return
	}

	g := e.lookup(id)
	if g == nil {
		e.removeLeftovers(id, done)
		return
	}

	e.withdrawReplica(g)

	var closeErr error
	remove := func(w *worker) {
		w.removeGroup(g)
		e.dropLog(w, g.id, func(err error) { done(errors.Join(closeErr, err)) })
	}
	// Close the machine first, because it may still read entries from the log. submitLast queues
	// the closing behind the machine's other work, on the goroutines that run machines. Then the
	// worker drops the log, after the group's earlier writes.
	queued := e.appliers.submitLast(g, func() {
		closeErr = g.closeMachine()
		e.enqueueTask(id, onDone, remove)
	})
	if !queued {
		onDone(g.stoppedError())
	}
}

// withdrawReplica is the first step of a removal. It makes the group unknown to new requests, and
// makes its replica refuse all further work.
func (e *Engine) withdrawReplica(g *group) {
	e.groups.Delete(g.id)
	// log.closing lists the groups that may write to a nearly full disk while they are closed.
	e.log.closing.Delete(g.id)
	e.stats.groups.Add(-1)
	g.changed() // notifies those who follow the engine's replicas through a Feed

	gone := g.errorf(wire.CodeUnknownGroup, "the replica on node %d was removed", e.cfg.Self)
	wasQuarantined := !g.fault.CompareAndSwap(nil, gone)
	if wasQuarantined {
		const minusOne = ^uint64(0)
		e.stats.quarantined.Add(minusOne)
	}
}

// removeLeftovers drops the data of a locked group that has no replica: a log from LayGroup, or
// snapshots that a crash left behind.
func (e *Engine) removeLeftovers(id wire.GroupID, onDone func(error)) {
	if _, exists := e.cfg.Log.State(id); !exists {
		e.dropSnapshots(id, onDone)
		return
	}
	e.enqueueTask(id, onDone, func(w *worker) { e.dropLog(w, id, onDone) })
}

// dropLog drops the log of a locked group, then its snapshots. In the other order, a crash between
// the two would leave a log without the snapshot that it continues, which looks like damage.
func (e *Engine) dropLog(w *worker, id wire.GroupID, onDone func(error)) {
	w.commitUpdates(func() { e.dropSnapshots(id, onDone) }, wire.LogUpdate{Group: id, Drop: true})
}

// closeMachine closes a machine that is an io.Closer.
func (g *group) closeMachine() error {
	c, ok := g.machine.(io.Closer)
	if !ok {
		return nil
	}
	// Wait for the queries that are reading the machine, and keep new ones out until Close has
	// returned.
	admit := g.excludeReaders()
	defer admit()
	return g.e.callIsolated(g.id, "Close", func(*machineCall) error { return c.Close() })
}

// await calls start and waits for its callback. If the wait ends early, the operation goes on.
func (e *Engine) await(ctx context.Context, id wire.GroupID, start func(onDone func(error))) error {
	ended := make(chan error, 1)
	start(func(err error) { ended <- err })
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return &wire.Error{Code: wire.CodeTimeout, Group: id, Cause: context.Cause(ctx)}
	case <-e.ctx.Done():
		return &wire.Error{Code: wire.CodeStopped, Group: id}
	case <-e.failedCh:
		return &wire.Error{Code: wire.CodeStorage, Group: id, Cause: e.Err()}
	}
}

// commitUpdates writes updates to the log directly, without a Raft core. They follow this worker's
// earlier writes. The worker calls done when they are durable.
func (w *worker) commitUpdates(done func(), updates ...wire.LogUpdate) {
	b := logBatch{updates: updates}
	// The log writer needs one notice for each update, through which it reports the update as
	// durable. Only the notice of the last update calls done.
	for range updates[1:] {
		b.notices = append(b.notices, durableNotice{w: w, done: func() {}})
	}
	b.notices = append(b.notices, durableNotice{w: w, done: done})
	w.submitLog(&b)
}
