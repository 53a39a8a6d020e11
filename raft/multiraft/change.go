package multiraft

import (
	"cmp"
	"context"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Change commits a change of group id's membership, and returns when the leader has applied it. set is copied. Only one set can
// be under way at a time. The loop promotes learners by itself when they have caught up. If set moves more than one voter, the
// group is in a joint configuration when Change returns; the leader leaves it by itself, and GroupStatus shows when. CodeConflict
// means that the membership is not the one that set expects.
func (e *Engine) Change(ctx context.Context, id wire.GroupID, set wire.ChangeSet) error {
	_, err := e.do(ctx, &request{group: id, op: opChange, change: &set})
	return err
}

// applyChange makes the change in e take effect. An illegal change is reported and skipped, because every replica refuses it
// alike.
func (w *worker) applyChange(g *group, e *wire.Entry) {
	members, err := g.core.ApplyChange(*e)
	if err != nil {
		w.e.stats.changeErrors.Add(1)
		w.e.emit(ChangeRefused{Group: g.id, Index: e.Index, Err: err})
	}
	if g.promote != 0 && e.Index >= g.promote {
		g.promote = 0
	}
	v := *g.view.Load()
	if err == nil && members.Index != v.members.Index {
		v.members = members
		g.publish(&v)
		w.e.emit(MembershipChanged{Group: g.id, Membership: members})
	}
}

// promoteLearners proposes to make voters of learners that have caught up, one of a group at a time. If
// another change is under way the core refuses, and names the learner again later.
func (w *worker) promoteLearners() {
	for _, g := range w.active {
		node := g.learner
		g.learner = wire.NoNode
		if node == wire.NoNode || g.promote != 0 || g.view.Load().role != raft.Leader {
			continue
		}
		w.visit(g, func(core *raft.Core) {
			index, _, err := core.ProposeChange(wire.OneChange(wire.ChangePromote, node))
			if err == nil {
				g.promote = index
				w.e.stats.promotions.Add(1)
			}
		})
	}
}

// transferWait is a caller that waits for leadership to move.
type transferWait struct {
	caller
	to  wire.NodeID
	age int // ticks
}

// TransferLeader hands group id's leadership to a voter. It returns when the old leader has seen that voter take over.
func (e *Engine) TransferLeader(ctx context.Context, id wire.GroupID, to wire.NodeID) error {
	_, err := e.do(ctx, &request{group: id, op: opTransfer, target: to})
	return err
}

// TransferLeaderAt is TransferLeader at node at. If that node does not lead the group, it does not forward again.
func (e *Engine) TransferLeaderAt(ctx context.Context, at wire.NodeID, id wire.GroupID, to wire.NodeID) error {
	_, err := e.forward(ctx, e.life, at, forwardRequest{group: id, op: opTransfer, data: appendTransfer(nil, to)})
	return err
}

// beginTransfer asks the group's worker to hand the leadership over.
func (r *request) beginTransfer() error {
	g, t := r.g, &transferWait{caller: caller{done: make(chan outcome, 1), tell: r.tell}, to: r.target}
	if !g.w.inbox.order(func(w *worker) { w.beginTransfer(g, t) }) {
		return g.stopped()
	}
	r.local = &t.caller
	return nil
}

func (w *worker) beginTransfer(g *group, t *transferWait) {
	if !t.take() {
		return
	}
	if w.fenced {
		t.answer(outcome{err: g.errorf(wire.CodeStorage, "the log is fenced")})
		return
	}
	if g.core == nil {
		t.answer(outcome{err: g.fault.Load()})
		return
	}
	g.transfer = append(g.transfer, t) // first, so that evict answers it if the core panics
	w.visit(g, func(core *raft.Core) {
		if err := core.TransferTo(t.to); err != nil {
			g.transfer = g.transfer[:len(g.transfer)-1]
			t.answer(outcome{err: g.typed(err)})
		} else if g.view.Load().leader == t.to { // this node has taken over while the request waited, so no change will settle it
			g.settleTransfers(t.to)
		}
	})
}

// settleTransfers answers the waiting transfers once another node is known to lead.
func (g *group) settleTransfers(leader wire.NodeID) {
	kept := g.transfer[:0]
	for _, t := range g.transfer {
		switch leader {
		case t.to:
			t.answer(outcome{})
		case wire.NoNode, g.e.cfg.Self:
			kept = append(kept, t)
		default:
			t.answer(outcome{err: &wire.Error{
				Code: wire.CodeNotApplied, Group: g.id, Leader: leader,
				Detail: "another node won the election",
			}})
		}
	}
	clear(g.transfer[len(kept):])
	g.transfer = kept
}

// ageTransfers counts a tick, and fails all waiting transfers once one has waited for two election timeouts.
func (g *group) ageTransfers() {
	for _, t := range g.transfer {
		if t.age++; t.age > 2*g.e.cfg.electionTicks() {
			g.endTransfers(g.errorf(wire.CodeNotApplied, "node %d did not take over in time", t.to))
			return
		}
	}
}

func (g *group) endTransfers(why *wire.Error) {
	for _, t := range g.transfer {
		t.answer(outcome{err: why})
	}
	g.transfer = nil
}

// successor returns the voter that is best placed to take over, NoNode when there is none.
func successor(core *raft.Core) wire.NodeID { return bestFollower(core).Node }

// bestFollower returns what is known of the successor. A voter that is fit and answers comes first, then the one with the longest
// log. The result is zero if there is no other voter.
func bestFollower(core *raft.Core) (best raft.FollowerStatus) {
	willing := func(f raft.FollowerStatus) int64 { return oneIf(!f.Unfit && f.QuietTicks <= answeringTicks) }
	for _, f := range core.Status().Followers {
		better := cmp.Or(cmp.Compare(willing(f), willing(best)), cmp.Compare(f.Match, best.Match), cmp.Compare(best.QuietTicks, f.QuietTicks))
		if !f.Learner && (best.Node == wire.NoNode || better > 0) {
			best = f
		}
	}
	return best
}
