package multiraft

import (
	"errors"
	"fmt"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// quarantine takes the replica out of service until RestartGroup or the next start. Callers get
// CodeQuarantined, peers get a refusal, and core and machine are not called again. Any goroutine
// may call it; the first cause is kept. Other groups continue.
func (g *group) quarantine(cause error) {
	fault := &wire.Error{
		Code:   wire.CodeQuarantined,
		Group:  g.id,
		Cause:  cause,
		Detail: "the replica on node " + g.e.cfg.Self.String() + " is out of service: see its status and events",
	}
	if !g.fault.CompareAndSwap(nil, fault) {
		return
	}
	g.e.stats.quarantined.Add(1)
	// Status reports visit only the groups in the set awake, and must see this one.
	g.e.awake.Store(g, nil)
	g.changed()
	g.e.emit(GroupQuarantined{Group: g.id, Err: cause})
	g.w.inbox.enqueueTask(func(w *worker) { w.evict(g) })
	g.e.appliers.put(g, nil) // an applier sees the fault, and fails the requests that wait there
}

// Quarantine takes this node's replica of group id out of service, for damage found outside the
// engine. It reports whether the replica exists.
func (e *Engine) Quarantine(id wire.GroupID, cause error) bool {
	g := e.lookup(id)
	if g == nil {
		return false
	}
	g.quarantine(cause)
	return true
}

// quarantineFault returns g's fault if g is quarantined. It returns nil if g is in service, and
// also if it was only closed or removed.
func (g *group) quarantineFault() *wire.Error {
	if fault := g.fault.Load(); fault != nil && fault.Code == wire.CodeQuarantined {
		return fault
	}
	return nil
}

// faultDetail says for another node why g is quarantined. The cause of an error does not travel, so
// its text has to be in the detail.
func (g *group) faultDetail(fault *wire.Error) string {
	why := fmt.Sprint(fault.Cause)
	if abort, ok := errors.AsType[*guard.Abort](fault.Cause); ok {
		why = abort.How // without the stack, for which a detail has no room
	}
	return fmt.Sprintf("the replica on node %d is out of service: %s", g.e.cfg.Self, why)
}

// explainUnknownOutcome returns the error with which r has ended. If r is a command whose outcome
// is unknown, and the replica that should have told the outcome is quarantined or stuck, it adds
// the reason. That is how a proposer learns why Apply has failed, or has not been called.
//
// The code stays, because other replicas or a corrected program may apply the command. For that
// code, wire.Error.Unwrap hides whatever in the cause would pass for a refusal.
func (r *request) explainUnknownOutcome() error {
	if r.op != opPropose || wire.CodeOf(r.out.err) != wire.CodeUnknownOutcome {
		return r.out.err
	}
	fault, call := r.knownFault(), r.e.calls.stuckNow()[r.group]
	if fault == nil && !blocksApplier(call.Method) {
		return r.out.err
	}

	// Change a copy, because many requests may have got the same error.
	failure := *toWireError(r.group, r.out.err, wire.CodeUnknownOutcome)
	switch {
	case fault == nil:
		failure.Detail = fmt.Sprintf("the state machine on node %d has been stuck in %s for %v", r.e.cfg.Self, call.Method, call.For)
	case r.fromPeer:
		failure.Detail = r.g.faultDetail(fault)
	case failure.Cause == nil || failure.Cause == fault:
		failure.Cause = guard.WithPanicValue(fault)
	default:
		failure.Cause = errors.Join(failure.Cause, guard.WithPanicValue(fault))
	}
	return &failure
}

// knownFault returns the fault of the quarantined replica from which r has expected its outcome, or
// nil. That is this node's replica, or for a remote request a member that it has asked.
func (r *request) knownFault() *wire.Error {
	switch {
	case r.g != nil:
		return r.g.quarantineFault()
	case r.stage == catchingUp && r.refusal != nil && r.refusal.Code == wire.CodeQuarantined:
		return r.refusal
	}
	return nil
}
