package multiraft

import (
	"bytes"
	"context"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// ErrGroupClosed is the sentinel cause in the error of a replica whose group was closed by
// Engine.CloseGroup.
var ErrGroupClosed = wire.NewVerdict("the group is closed")

// closingData is the data of the log entry that closes a group.
//
// A group is closed before it is deleted, so that no replica which has missed the deletion goes on
// serving. The leader proposes this entry (proposeClosing). Each replica that finds it committed
// takes itself out of service (closeAt). It does so by setting g.fault, the error with which all
// its requests then fail. A replica that is out of service because of a failure has a fault too,
// and is called quarantined.
//
// The data of an ordinary entry is a "pack": an array of a format version and some commands. This
// entry is a pack of version 0 without commands, and no ordinary pack has that version. An older
// release that does not know the entry cannot unpack it, and so takes its replica out of service
// too. No replica applies this entry or any later one. So no snapshot includes the entry, and a
// replica that restarts finds it in the log again.
var closingData = wire.AppendUint(wire.AppendArray(nil, 1), 0)

func isClosing(e *wire.Entry) bool {
	return e.Kind == wire.EntryData && bytes.Equal(e.Data, closingData)
}

// CloseGroup closes a group that this node leads, by committing a final entry in the group's log.
// Once it has returned nil, no replica acknowledges a later command or answers a later linearizable
// read, even if it is cut off from the rest of the cluster. CloseGroup does not wait for the state
// machine. It returns the same errors as Propose, but never forwards the request to the leader.
//
// Call it at every member, also at those that do not lead. The call lets the local replica use the
// disk space that the log keeps in reserve, so that it can store the closing entry even on a
// full disk.
func (e *Engine) CloseGroup(ctx context.Context, id wire.GroupID) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}

	e.log.markClosing(id)
	// The proposal has neither a command nor a membership change. It only delivers the outcome.
	p := e.newProposal(g, nil, nil)
	p.cost = 0 // it reserves no bytes in the queues, which may be full
	if !g.w.inbox.enqueueTask(func(w *worker) { w.proposeClosing(p) }) {
		return g.stoppedError()
	}

	out, cancelErr := p.wait(ctx, id)
	switch {
	case cancelErr != nil:
		return cancelErr
	case g.closed():
		// The closing entry ends the replica, which fails all its proposals, including this one. So
		// success shows in the group's state, not in out.
		return nil
	}
	return out.err
}

// ExpectClosing lets the local replica of a group use the log's reserve for a while, as CloseGroup
// does. Entries that wait for disk space are then stored, so that the group has a leader and
// answers the reads that precede its deletion. It is exported for flotilla's own packages.
func (e *Engine) ExpectClosing(id wire.GroupID) {
	if _, err := e.group(id); err == nil {
		e.log.markClosing(id)
	}
}

func (g *group) closed() bool {
	fault := g.fault.Load()
	return fault != nil && fault.Cause == ErrGroupClosed
}

// refuseCode returns the reason that peers are given when g is out of service. A peer logs a
// warning if it hears of a quarantined replica. A replica that is only closed or being removed
// deserves no warning, so its group is reported as unknown.
func (g *group) refuseCode() wire.RefuseCode {
	if fault := g.fault.Load(); fault != nil && fault.Code == wire.CodeUnknownGroup {
		return wire.RefuseUnknownGroup
	}
	return wire.RefuseQuarantined
}

// proposeClosing proposes the entry that closes p's group. p then waits like any other proposal,
// until closeAt ends the replica.
func (w *worker) proposeClosing(p *proposal) {
	g := p.g
	// accept fails if the caller has cancelled the proposal.
	if !p.accept() {
		return
	}
	if w.halted {
		p.finish(Result{}, g.haltedError())
		return
	}

	// withActiveCore does not call the function if the replica is out of service.
	proposed := false
	w.withActiveCore(g, func(core *raft.Core) {
		g.keepAwake()
		index, term, err := core.Propose(closingData)
		proposed = true
		if err != nil {
			p.finish(Result{}, g.toWireError(err))
			return
		}
		// deposedTicks counts the ticks since this replica lost the leadership, and after a while
		// the pending proposals are failed. The replica leads now, so reset the count.
		g.deposedTicks = 0
		g.pending.add(pendingEntry{index: index, term: term, props: []*proposal{p}})
	})
	if !proposed {
		p.finish(Result{}, g.fault.Load())
	}
}

// closeAt ends g's replica if the committed entry e closes the group, and reports whether it does.
// The replica stays listed and out of service until it is removed. The caller must then fail the
// waiting proposals, which include that of CloseGroup.
func (w *worker) closeAt(g *group, e *wire.Entry) bool {
	if !isClosing(e) {
		return false
	}
	fault := &wire.Error{
		Code:   wire.CodeUnknownGroup,
		Group:  g.id,
		Cause:  ErrGroupClosed,
		Detail: "it is being deleted",
	}
	if g.fault.CompareAndSwap(nil, fault) {
		// This counter includes every replica that has a fault, even a closed one.
		w.e.stats.quarantined.Add(1)
		// Status reports visit only the groups in the set awake, and must see this one.
		w.e.awake.Store(g, nil)
		g.changed()
		// Wake the applier, the goroutine that runs g's state machine. It sees the fault, and fails
		// the reads that wait for the machine.
		w.e.appliers.put(g, nil)
	}
	// Stop running g's Raft core.
	w.evict(g)
	return true
}
