package multiraft

import (
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla/raft/wire"
)

// reign bounds how long a proposal waits for a leader that has been replaced. A reign stands for
// one leader in one term, as this replica sees it. A proposal that goes to that leader waits for
// its answer until the reign's context ends. It may then still learn its outcome from the log.
//
// A leader that was replaced usually still answers the proposals that it had accepted, so the wait
// should not end immediately. But a leader whose state machine hangs never answers, although its
// node is alive. So a reign has three stages:
//
//  1. It is current while its leader is the known one.
//  2. It has expired when there is no leader, or one of another term. Proposals still wait, and the
//     reign ages by one with each tick. It becomes current again if its leader is back in the
//     same term.
//  3. It has ended at the age of two election timeouts. Its context is cancelled, and its proposals
//     look for their outcomes in the log (failover.go).
//
// A reign does not age while this replica is still applying the entries of its term, because the
// former leader may be doing the same, and will answer afterwards.
type reign struct {
	g    *group
	term wire.Term

	once   sync.Once // the context is made on first use, because most groups are idle
	ctx    context.Context
	cancel context.CancelCauseFunc

	// Only the worker uses the remaining fields.
	expired bool // it is in worker.expiredReigns, or has ended
	age     int  // ticks that it has aged since it expired
}

var errLeaderGone = errors.New("the leader was lost or replaced, and has not reported the outcome")

// context returns a context that ends with t or with the engine.
func (t *reign) context() context.Context {
	t.once.Do(func() { t.ctx, t.cancel = context.WithCancelCause(t.g.e.ctx) })
	return t.ctx
}

func (t *reign) ended() bool { return t.age > 2*t.g.e.cfg.electionTicks() }

// reignAfter returns the reign for the view v, which is about to replace the view old. If old's
// leader is gone, it marks old's reign as expired. If v has no leader, it keeps that reign, since
// its leader may come back.
func (g *group) reignAfter(old, v *view) *reign {
	t := old.reign
	hasLeader := v.leader != wire.NoNode
	sameLeader := t != nil && hasLeader && v.term == t.term
	if t != nil && !t.expired && !sameLeader {
		t.expired = true
		g.w.expiredReigns = append(g.w.expiredReigns, t)
	}
	if !hasLeader || (sameLeader && !t.ended()) {
		return t
	}
	return &reign{g: g, term: v.term}
}

// ageReigns counts a tick for the reigns that have expired. A reign leaves the list when its
// leader is back, or when it ends.
func (w *worker) ageReigns() {
	w.expiredReigns = slices.DeleteFunc(w.expiredReigns, (*reign).tick)
	if len(w.expiredReigns) == 0 {
		w.expiredReigns = nil
	}
}

// tick counts a tick for the expired reign t. It reports whether t has left that stage, by
// becoming current again or by ending.
func (t *reign) tick() (left bool) {
	v := t.g.view.Load()
	hasLeader := v.leader != wire.NoNode
	if hasLeader && v.reign == t { // the same leader is back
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

// reignContext returns a context that ends with the reign of node n. If n is not the known
// leader, the context ends only when the engine stops.
func (g *group) reignContext(n wire.NodeID) context.Context {
	if v := g.view.Load(); v.leader == n && v.reign != nil {
		return v.reign.context()
	}
	return g.e.ctx
}
