package multiraft

import (
	"context"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Change commits a change of group id's membership, and returns when the leader has applied it. set
// is copied. Only one set can be in progress at a time. The loop promotes learners automatically
// when they have caught up. If set moves more than one voter, the group is in a joint configuration
// when Change returns; the leader leaves it automatically, and GroupStatus shows when. CodeConflict
// means that the membership is not the one that set expects.
func (e *Engine) Change(ctx context.Context, id wire.GroupID, set wire.ChangeSet) error {
	_, err := e.do(ctx, &request{group: id, op: opChange, change: &set})
	return err
}

// applyChange makes the membership change in the committed entry e take effect. An illegal change
// is reported and skipped. That is safe, because every replica refuses it alike.
func (w *worker) applyChange(g *group, e *wire.Entry) {
	members, err := g.core.ApplyChange(*e)
	if err != nil {
		w.e.stats.changeErrors.Add(1)
		w.e.emit(ChangeRefused{Group: g.id, Index: e.Index, Err: err})
	}
	// The promotion that was under way is over, so promoteLearners may propose the next.
	if g.promotionIndex != 0 && e.Index >= g.promotionIndex {
		g.promotionIndex = 0
	}
	v := *g.view.Load()
	if err == nil && members.Index != v.members.Index {
		v.members = members
		g.publish(&v)
		w.e.emit(MembershipChanged{Group: g.id, Membership: members})
		// With the new members, for example as the only voter, the replica may need a snapshot file
		// of its own to rebuild its machine from. Ask for one if it has none.
		g.snaps.wanted = g.snaps.wanted || g.lacksOwnCopy(&members)
		// Or it may no longer need the copy that it has kept as the only voter.
		g.keepCopy()
	}
}

// promoteLearners proposes to make voters of learners that have caught up, one per group at a time.
// It acts on g.caughtUpLearner, which collectGroup has set earlier in this turn. g.promotionIndex
// is 0 unless a promotion is under way. If another change is in progress, the core refuses, and
// reports the learner again later.
func (w *worker) promoteLearners() {
	for _, g := range w.active {
		node := g.caughtUpLearner
		g.caughtUpLearner = wire.NoNode
		if node == wire.NoNode || g.promotionIndex != 0 || g.view.Load().role != raft.Leader {
			continue
		}
		w.withActiveCore(g, func(core *raft.Core) {
			index, _, err := core.ProposeChange(wire.OneChange(wire.ChangePromote, node))
			if err == nil {
				g.promotionIndex = index
				w.e.stats.promotions.Add(1)
			}
		})
	}
}
