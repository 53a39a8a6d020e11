package multiraft

import (
	"context"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// transferWait is a caller that waits for a group's leadership to move to the node to. That move is
// called a transfer or a hand-over. The embedded caller receives the outcome, through respond.
//
// Each group belongs to one worker, the only goroutine that may use the group's Raft core. A
// transfer takes these steps:
//   - The caller's goroutine queues a transferWait for the worker (request.beginTransfer).
//   - The worker adds it to the list group.transfer, and tells the core to hand over
//     (worker.beginTransfer).
//   - When this node learns that another node leads, completeTransfers answers the callers in the
//     list. A caller has succeeded if the new leader is the node that it asked for.
//   - If no other node takes over within two election timeouts, ageTransfers fails the callers.
//
// The node also gives up leaderships without a caller, as when it shuts down or its disk stalls.
// See handOver.
//
// The worker calls the core through withActiveCore, which makes it carry out what the core then
// asks for. g.view is the latest published copy of the group's role, leader and members.
type transferWait struct {
	caller
	to  wire.NodeID
	age int // how many ticks the caller has waited
}

// TransferLeader hands group id's leadership to a voter. It returns when the old leader has seen
// that voter take over.
func (e *Engine) TransferLeader(ctx context.Context, id wire.GroupID, to wire.NodeID) error {
	_, err := e.do(ctx, &request{group: id, op: opTransfer, target: to})
	return err
}

// TransferLeaderAt asks the node at to run TransferLeader. If that node does not lead the group,
// the request fails, and is not passed on to the leader.
func (e *Engine) TransferLeaderAt(ctx context.Context, at wire.NodeID, id wire.GroupID, to wire.NodeID) error {
	_, err := e.forward(ctx, e.ctx, at, forwardRequest{
		group: id,
		op:    opTransfer,
		data:  appendNode(nil, to),
	})
	return err
}

// beginTransfer asks the group's worker to hand the leadership over. It sets r.local, through which
// the request then waits for the worker's answer.
func (r replicaRequest) beginTransfer() error {
	g := r.g
	t := &transferWait{done: make(chan outcome, 1), callback: r.callback, to: r.target}
	if !g.w.inbox.enqueueTask(func(w *worker) { w.beginTransfer(g, t) }) {
		return g.stoppedError()
	}
	r.local = &t.caller
	return nil
}

// beginTransfer has the core start the hand-over. t then waits in g.transfer for a new leader.
func (w *worker) beginTransfer(g *group, t *transferWait) {
	// accept fails if the caller has cancelled already. Nobody then waits for an answer.
	if !t.accept() {
		return
	}
	// The node's log has failed permanently.
	if w.halted {
		t.respond(outcome{err: g.haltedError()})
		return
	}
	// A replica has no core once it is out of service or removed. Its fault says why.
	if g.core == nil {
		t.respond(outcome{err: g.fault.Load()})
		return
	}

	// Refuse the transfer if its target is another voter whose log is behind. Proposals wait during
	// a hand-over, and the hand-over would last until that voter has caught up.
	if t.to != w.e.cfg.Self && g.view.Load().members.IsVoter(t.to) && slices.Contains(g.membersBehind(), t.to) {
		t.respond(outcome{
			err: g.errorf(wire.CodeUnreachable, "node %d is behind: try again when it has caught up", t.to),
		})
		return
	}

	// Add t to the list before calling the core. If the core panics, the replica is taken out of
	// service, which answers all callers in the list.
	g.transfer = append(g.transfer, t)
	w.withActiveCore(g, func(core *raft.Core) {
		if err := core.TransferTo(t.to); err != nil {
			g.transfer = g.transfer[:len(g.transfer)-1]
			t.respond(outcome{err: g.toWireError(err)})
		} else if g.view.Load().leader == t.to {
			// The target leads already: it has taken over while the request waited for the worker.
			// So no later change of leader will answer the request.
			g.completeTransfers(t.to)
		}
	})
}

// completeTransfers answers the waiting transfers once another node is known to lead.
func (g *group) completeTransfers(leader wire.NodeID) {
	kept := g.transfer[:0]
	for _, t := range g.transfer {
		switch leader {
		case t.to:
			t.respond(outcome{})
		case wire.NoNode, g.e.cfg.Self:
			// The election is not decided, or the hand-over has not begun: keep waiting.
			kept = append(kept, t)
		default:
			t.respond(outcome{err: &wire.Error{
				Code:   wire.CodeNotApplied,
				Group:  g.id,
				Leader: leader,
				Detail: "another node won the election",
			}})
		}
	}
	clear(g.transfer[len(kept):])
	g.transfer = kept
}

// ageTransfers is called at each tick. It fails all waiting transfers once one of them has waited
// for two election timeouts.
func (g *group) ageTransfers() {
	for _, t := range g.transfer {
		t.age++
		if t.age > 2*g.e.cfg.electionTicks() {
			g.failTransfers(g.errorf(wire.CodeNotApplied, "node %d did not take over in time", t.to))
			return
		}
	}
}

func (g *group) failTransfers(why *wire.Error) {
	for _, t := range g.transfer {
		t.respond(outcome{err: why})
	}
	g.transfer = nil
}

// handOver starts a transfer to the best follower in each of this worker's groups that this node
// leads. It returns the number of those groups.
func (w *worker) handOver() (led int) {
	for _, g := range w.groups {
		if g.core == nil || g.view.Load().role != raft.Leader {
			continue
		}
		led++
		w.withActiveCore(g, func(core *raft.Core) {
			if to := successor(core); to != wire.NoNode {
				// A refusal does no harm: a transfer may be in progress already.
				_ = core.TransferTo(to)
			}
		})
	}
	return led
}

// successor returns the voter that is best suited to take over, NoNode when there is none.
func successor(core *raft.Core) wire.NodeID { return bestFollower(core).Node }

// bestFollower returns the status of the voter that is best suited to take over, or zero if there
// is no other voter. The criteria are, in this order:
//  1. The voter is willing: it has not declared itself Unfit to lead, and has answered recently.
//  2. It has the longest log (Match).
//  3. It was heard most recently (the fewest QuietTicks).
func bestFollower(core *raft.Core) (best raft.FollowerStatus) {
	for _, f := range core.Status().Followers {
		if f.Learner {
			continue
		}
		if best.Node == wire.NoNode || isBetterSuccessor(&f, &best) {
			best = f
		}
	}
	return best
}

// isBetterSuccessor reports whether a ranks above b by the criteria of bestFollower.
func isBetterSuccessor(a, b *raft.FollowerStatus) bool {
	if isWilling(a) != isWilling(b) {
		return isWilling(a)
	}
	if a.Match != b.Match {
		return a.Match > b.Match
	}
	return a.QuietTicks < b.QuietTicks
}

func isWilling(f *raft.FollowerStatus) bool { return !f.Unfit && f.QuietTicks <= responsiveTicks }
