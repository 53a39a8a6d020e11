package multiraft

import (
	"flotilla/raft"
	"flotilla/raft/wire"
)

// notice publishes the role, term and leader of rd, and reacts if they changed.
func (w *worker) notice(g *group, rd *raft.Ready) {
	if v := g.view.Load(); rd.Role != v.role || rd.Term != v.term || rd.Leader != v.leader {
		g.publish(&view{role: rd.Role, term: rd.Term, leader: rd.Leader, members: v.members})
		w.leadershipMoved(g, v, rd)
	}
	if rd.Role == raft.Leader && g.id == wire.MetadataGroup {
		w.bumpEpoch(g, rd.Term)
	}
}

func (w *worker) leadershipMoved(g *group, before *view, rd *raft.Ready) {
	if rd.Role != raft.Leader && before.role == raft.Leader {
		g.promote = 0
	}
	if rd.Term != before.term || rd.Leader != wire.NoNode {
		g.eager = 0
	}
	if rd.Leader != before.leader {
		w.e.emit(LeaderChanged{Group: g.id, Term: rd.Term, Leader: rd.Leader})
	}
	if len(g.transfer) > 0 {
		g.settleTransfers(rd.Leader)
	}
	if rd.Leader != wire.NoNode {
		g.reads.refused = false
		if len(g.reads.waiting) > 0 {
			g.reads.ask(g.core)
		}
	}
	w.e.latch(g)
}

// standEarly campaigns for GroupConfig.Campaign, until an election is under way or a leader is known.
func (g *group) standEarly(core *raft.Core) {
	if g.eager == 0 {
		return
	}
	if (g.e.cfg.electionTicks()-int(g.eager))%eagerTicks == 0 {
		core.Campaign()
	}
	g.eager--
}

// bumpEpoch proposes the epoch bump once for each acquisition of group 0's leadership. It is called in the
// turn in which the new leader's no-op leaves, and again if the core had no room for it.
func (w *worker) bumpEpoch(g *group, term wire.Term) {
	if w.e.cfg.EpochBump == nil || g.bumped == term {
		return
	}
	if _, _, err := g.core.Propose(packOne(w.e.cfg.EpochBump(term))); err == nil {
		g.bumped = term
		w.e.stats.acquisitions.Add(1)
	}
}

// waitOutLeader counts the ticks since leadership was lost with proposals pending. The new leader's first commit decides them. If
// that does not arrive within two election timeouts, they fail with CodeUnknownOutcome. They fail at once if this replica could not
// apply them anyway.
func (g *group) waitOutLeader() {
	if g.lostLead++; int(g.lostLead) > 2*g.e.cfg.electionTicks() || !g.ailment().Serves() {
		g.lostLead = 0
		g.pending.drop(g.errorf(wire.CodeUnknownOutcome, "leadership was lost and no new leader has told the outcome"))
	}
}

// latch closes the channel of Ready when its condition holds. Only the worker of group 0 gets that far.
func (e *Engine) latch(g *group) {
	if g.id != wire.MetadataGroup || e.isReady.Load() {
		return
	}
	if v := g.view.Load(); v.leader != wire.NoNode && v.term == g.appliedTerm {
		e.isReady.Store(true)
		close(e.ready)
		e.emit(NodeReady{Term: v.term})
	}
}

// Ready returns a channel that is closed once group 0 has applied here an entry of the current leader's term. It stays closed.
func (e *Engine) Ready() <-chan struct{} { return e.ready }
