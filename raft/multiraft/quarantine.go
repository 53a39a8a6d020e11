package multiraft

import (
	"maps"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// quarantine takes the replica out of service until RestartGroup or the next start. Callers get CodeQuarantined, peers get a refusal, and core
// and machine are not called again. Any goroutine may call it; the first cause is kept. Other groups go on.
func (g *group) quarantine(cause error) {
	fault := &wire.Error{
		Code: wire.CodeQuarantined, Group: g.id, Cause: cause,
		Detail: "the replica on node " + g.e.cfg.Self.String() + " is out of service: see its status and events",
	}
	if !g.fault.CompareAndSwap(nil, fault) {
		return
	}
	g.e.stats.quarantined.Add(1)
	g.e.awake.Store(g, nil)
	g.changed()
	g.e.emit(GroupQuarantined{Group: g.id, Err: cause})
	g.w.inbox.order(func(w *worker) { w.evict(g) })
	g.e.appliers.put(g, nil)
}

// Quarantine takes this node's replica of group id out of service, for damage found outside the engine. It reports whether the
// replica exists.
func (e *Engine) Quarantine(id wire.GroupID, cause error) bool {
	g := e.lookup(id)
	if g == nil {
		return false
	}
	g.quarantine(cause)
	return true
}

// refusal answers m with the reason why its group is not served here. It is never the answer to a refusal.
func refusal(m *wire.Message, why wire.RefuseCode) wire.Message {
	return wire.Message{Type: wire.MsgGroupRefused, Group: m.Group, From: m.To, To: m.From, Term: m.Term, Context: uint64(why)}
}

// refusedBy records that a peer does not serve g. The peer's other groups are not affected.
func (w *worker) refusedBy(g *group, m *wire.Message) {
	w.e.stats.refusedByPeers.Add(1)
	if g.eager > 0 {
		return // the peer is about to create its replica
	}
	w.recheck(g, m.From)
	// The refusal of a first vote may arrive just after the election. It must not hold back the first append, which the peer keeps.
	if m.Term != 1 || g.commit.Load() > 0 {
		g.core.Unreachable(m.From)
	}
	why := wire.RefuseCode(m.Context)
	if g.refused[m.From] == why || len(g.refused) >= wire.MaxMembers {
		return // report it once, not for every refused heartbeat
	}
	if g.refused == nil {
		g.refused = map[wire.NodeID]wire.RefuseCode{}
	}
	g.refused[m.From] = why
	g.tellRefusing()
	w.e.emit(GroupRefused{Group: g.id, Peer: m.From, Reason: why})
}

// tellRefusing publishes g.refused for Status.
func (g *group) tellRefusing() {
	peers := slices.Sorted(maps.Keys(g.refused))
	if len(peers) == 0 {
		g.refused = nil // an empty map keeps its memory
	}
	g.ailing.Store(&ailingPeers{refusing: peers, unfit: g.ailingPeers().unfit})
	g.changed()
}

// isStranger reports whether this node leads g and m is a vote request from a non-member. Such a node is told that it was
// removed.
func (w *worker) isStranger(g *group, m *wire.Message) bool {
	if m.Type != wire.MsgPreVote && m.Type != wire.MsgVote {
		return false
	}
	v := g.view.Load()
	return v.role == raft.Leader && !v.members.Contains(m.From)
}
