package multiraft

import (
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file deals with changes of a group's leader. Its first half publishes such a change and
// starts what depends on it. Its second half, from the type tenure on, limits how long proposals
// wait for a leader that has been replaced.
//
// A worker is the goroutine that runs the Raft cores of some groups. Other goroutines must not
// touch a core. They read g.view instead, an immutable summary of the replica. To publish is to
// replace that view.

// publishLeadership publishes the role, term and leader in rd, the latest output of g's core, and
// reacts if they have changed.
func (w *worker) publishLeadership(g *group, rd *raft.Ready) {
	if v := g.view.Load(); rd.Role != v.role || rd.Term != v.term || rd.Leader != v.leader {
		g.publish(&view{role: rd.Role, term: rd.Term, leader: rd.Leader, members: v.members})
		w.leadershipMoved(g, v, rd)
	}
	if rd.Role == raft.Leader && g.id == wire.MetadataGroup {
		w.bumpEpoch(g, rd.Term)
	}
}

// leadershipMoved reacts to a new role, term or leader. It ends the attempts of campaignEarly,
// answers the callers that wait for a transfer of the leadership, and restarts the reads that
// waited for a leader.
func (w *worker) leadershipMoved(g *group, before *view, rd *raft.Ready) {
	if rd.Role != raft.Leader && before.role == raft.Leader {
		// Forget the promotion of a learner that this node had proposed as the leader.
		g.promotionIndex = 0
	}
	if rd.Term != before.term || rd.Leader != wire.NoNode {
		g.campaignTicks = 0
	}
	if rd.Leader != before.leader {
		w.e.emit(LeaderChanged{Group: g.id, Term: rd.Term, Leader: rd.Leader})
	}
	if len(g.transfer) > 0 {
		g.completeTransfers(rd.Leader)
	}
	if rd.Leader != wire.NoNode {
		// There is a leader to ask, so reads that were refused or waited for one can start again.
		g.reads.refused = false
		g.reads.finishAwaitingLeader()
		if len(g.reads.waiting) > 0 {
			g.reads.startRound(g.core, w.turnBegan)
		}
	}
	w.e.checkReady(g)
}

// campaignEarly makes a replica that was created with GroupConfig.Campaign stand for election
// without waiting for its election timeout. It is called at each tick, and campaigns every
// campaignInterval ticks, for at most one election timeout. It stops earlier when the term changes
// or a leader is known, because leadershipMoved then sets campaignTicks to 0.
func (g *group) campaignEarly(core *raft.Core) {
	if g.campaignTicks == 0 {
		return
	}
	// campaignTicks counts down from electionTicks, so the difference is the number of ticks
	// so far.
	if (g.e.cfg.electionTicks()-int(g.campaignTicks))%campaignInterval == 0 {
		core.Campaign()
	}
	g.campaignTicks--
}

// bumpEpoch proposes the command of Config.EpochBump, once for each term in which this node leads
// group 0. That command raises the cluster's epoch, which counts the leaderships of group 0.
// bumpEpoch is called with every output of the leader's core. So if the core refuses the command
// for lack of capacity, a later call tries again.
func (w *worker) bumpEpoch(g *group, term wire.Term) {
	if w.e.cfg.EpochBump == nil || g.bumpedTerm == term {
		return
	}
	if _, _, err := g.core.Propose(packOne(w.e.cfg.EpochBump(term))); err == nil {
		g.bumpedTerm = term
		w.e.stats.acquisitions.Add(1)
	}
}

// tickDeposed is called at each tick after this replica has lost the leadership while proposals
// were pending. The new leader's first commit will show whether their entries have survived. If it
// does not arrive within two election timeouts, the proposals fail with CodeUnknownOutcome. They
// fail immediately if this replica could not apply them anyway, because its disk or machine hangs
// (Serves is false). From upgrade level 6 on, they wait longer if an election may still succeed
// (outlastsElection).
//
// This frees the pending proposals, also those for which no goroutine waits. A tenure, below, only
// ends the waits of callers.
func (g *group) tickDeposed() {
	g.deposedTicks++
	overdue := int(g.deposedTicks) > 2*g.e.cfg.electionTicks() || !g.localCondition().Serves()
	if overdue && !g.outlastsElection() {
		g.deposedTicks = 0
		g.pending.drop(
			g.errorf(wire.CodeUnknownOutcome, "leadership was lost and no new leader has reported the outcome"),
		)
	}
}

// checkReady closes the channel that Engine.Ready returns, once g is group 0 and has applied an
// entry of the current leader's term. For any other group it does nothing, so only one worker ever
// closes the channel.
func (e *Engine) checkReady(g *group) {
	if g.id != wire.MetadataGroup || e.isReady.Load() {
		return
	}
	if v := g.view.Load(); v.leader != wire.NoNode && v.term == g.appliedTerm {
		e.isReady.Store(true)
		close(e.ready)
		e.emit(NodeReady{Term: v.term})
	}
}

// Ready returns a channel that is closed once group 0 has applied here an entry of the current
// leader's term. It stays closed.
func (e *Engine) Ready() <-chan struct{} { return e.ready }

// tenure bounds how long a proposal waits for a leader that has been replaced. A tenure stands for
// one leader in one term, as this replica sees it. A proposal that goes to that leader waits for
// its answer until the tenure's context ends. It may then still learn its outcome from the log.
//
// A leader that was replaced usually still answers the proposals that it had accepted, so the wait
// should not end immediately. But a leader whose state machine hangs never answers, although its
// node is alive. So a tenure has three stages:
//
//  1. It is current while its leader is the known one.
//  2. It has expired when there is no leader, or one of another term. Proposals still wait, and the
//     tenure ages by one with each tick. It becomes current again if its leader is back in the
//     same term.
//  3. It has ended at the age of two election timeouts. Its context is cancelled, and its proposals
//     fail with an unknown outcome.
//
// A tenure does not age while this replica is still applying the entries of its term, because the
// former leader may be doing the same, and will answer afterwards.
type tenure struct {
	g    *group
	term wire.Term

	once   sync.Once // the context is made on first use, because most groups are idle
	ctx    context.Context
	cancel context.CancelCauseFunc

	// Only the worker uses the remaining fields.
	expired bool // it is in worker.expiredTenures, or has ended
	age     int  // ticks that it has aged since it expired
}

var errLeaderGone = errors.New("the leader was lost or replaced, and has not reported the outcome")

// context returns a context that ends with t or with the engine.
func (t *tenure) context() context.Context {
	t.once.Do(func() { t.ctx, t.cancel = context.WithCancelCause(t.g.e.ctx) })
	return t.ctx
}

func (t *tenure) ended() bool { return t.age > 2*t.g.e.cfg.electionTicks() }

// tenureAfter returns the tenure for the view v, which is about to replace the view old. If old's
// leader is gone, it marks old's tenure as expired. If v has no leader, it keeps that tenure, since
// its leader may come back.
func (g *group) tenureAfter(old, v *view) *tenure {
	t := old.tenure
	hasLeader := v.leader != wire.NoNode
	sameLeader := t != nil && hasLeader && v.term == t.term
	if t != nil && !t.expired && !sameLeader {
		t.expired = true
		g.w.expiredTenures = append(g.w.expiredTenures, t)
	}
	if !hasLeader || (sameLeader && !t.ended()) {
		return t
	}
	return &tenure{g: g, term: v.term}
}

// ageTenures counts a tick for the tenures that have expired. A tenure leaves the list when its
// leader is back, or when it ends.
func (w *worker) ageTenures() {
	w.expiredTenures = slices.DeleteFunc(w.expiredTenures, (*tenure).tick)
	if len(w.expiredTenures) == 0 {
		w.expiredTenures = nil
	}
}

// tick counts a tick for the expired tenure t. It reports whether t has left that stage, by
// becoming current again or by ending.
func (t *tenure) tick() (left bool) {
	v := t.g.view.Load()
	hasLeader := v.leader != wire.NoNode
	if hasLeader && v.tenure == t { // the same leader is back
		t.expired, t.age = false, 0
		return true
	}

	stillApplying := hasLeader && t.g.appliedTerm <= t.term && t.g.localCondition().Serves()
	if !stillApplying {
		t.age++
	}
	if !t.ended() {
		return false
	}
	t.context() // makes t.cancel, if nobody has needed it yet
	t.cancel(errLeaderGone)
	return true
}

// tenureContext returns a context that ends with the tenure of node n. If n is not the known
// leader, the context ends only when the engine stops.
func (g *group) tenureContext(n wire.NodeID) context.Context {
	if v := g.view.Load(); v.leader == n && v.tenure != nil {
		return v.tenure.context()
	}
	return g.e.ctx
}

// waitInTenure waits for the outcome of a proposal that was given to g's worker. It gives up when
// ctx ends, or when this node's tenure as the leader has ended and no outcome is to be expected.
func (p *proposal) waitInTenure(ctx context.Context, g *group) (out outcome, cancelErr *wire.Error) {
	tenureCtx := g.tenureContext(g.e.cfg.Self)
	select {
	case out = <-p.done:
		return out, nil
	case <-ctx.Done():
	case <-tenureCtx.Done():
	}

	// The tenure is over, but the next leader's log may still decide the proposal. outlastsElection
	// turns false when that becomes unlikely, and when the engine closes.
	for ctx.Err() == nil && g.outlastsElection() {
		select {
		case out = <-p.done:
			return out, nil
		case <-ctx.Done():
		case <-*g.e.nextTick.Load():
		case <-g.e.done:
		}
	}

	// With a context that has ended, p.wait cancels the proposal and reports that context's cause.
	// An engine that stops answers the proposal itself, with a more exact error.
	engineStops := g.e.ctx.Err() != nil
	if engineStops || ctx.Err() != nil {
		return p.wait(ctx, g.id)
	}
	return p.wait(tenureCtx, g.id)
}
