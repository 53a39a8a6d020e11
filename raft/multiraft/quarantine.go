package multiraft

import "flotilla/raft/wire"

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
