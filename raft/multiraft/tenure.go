package multiraft

import (
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla/raft/wire"
)

// tenure is the leadership of one term, as one replica sees it. A proposal waits within the tenure of the leader that it went to.
//
// A leader that was replaced usually still answers what it had taken in. One whose machine hangs never does, although its node
// is alive. So a tenure lapses when its leader is no longer the known one, and ends two election timeouts later. That time
// does not run while this replica is still applying the entries of the term, because the former leader may be doing the same.
type tenure struct {
	g    *group
	term wire.Term

	once   sync.Once // the context is made on first use, because most groups are idle
	ctx    context.Context
	cancel context.CancelCauseFunc

	// Owned by the worker.
	lapsed bool // it is in worker.lapsed, or has ended
	age    int  // ticks since it lapsed
}

var errLeaderGone = errors.New("the leader was lost or replaced, and has not told the outcome")

// context returns a context that ends with t or with the engine.
func (t *tenure) context() context.Context {
	t.once.Do(func() { t.ctx, t.cancel = context.WithCancelCause(t.g.e.life) })
	return t.ctx
}

func (t *tenure) ended() bool { return t.age > 2*t.g.e.cfg.electionTicks() }

// tenureAfter returns the tenure of view v, which replaces old. Without a leader it is that of the last one.
func (g *group) tenureAfter(old, v *view) *tenure {
	t := old.tenure
	if t != nil && !t.lapsed && (v.leader == wire.NoNode || v.term != t.term) {
		t.lapsed = true
		g.w.lapsed = append(g.w.lapsed, t)
	}
	if v.leader != wire.NoNode && (t == nil || t.term != v.term || t.ended()) {
		return &tenure{g: g, term: v.term}
	}
	return t
}

// ageTenures counts a tick for the tenures that have lapsed.
func (w *worker) ageTenures() {
	w.lapsed = slices.DeleteFunc(w.lapsed, func(t *tenure) bool {
		switch v := t.g.view.Load(); {
		case v.leader != wire.NoNode && v.tenure == t: // the same leader is back
			t.lapsed, t.age = false, 0
			return true
		case v.leader == wire.NoNode || t.g.appliedTerm > t.term || !t.g.ailment().Serves():
			t.age++
		}
		if t.ended() {
			t.context()
			t.cancel(errLeaderGone)
		}
		return t.ended()
	})
	if len(w.lapsed) == 0 {
		w.lapsed = nil
	}
}

// whileLeads returns a context that ends with the tenure of node n. If n is not the known leader, it ends with the engine.
func (g *group) whileLeads(n wire.NodeID) context.Context {
	if v := g.view.Load(); v.leader == n && v.tenure != nil {
		return v.tenure.context()
	}
	return g.e.life
}

// waitInTenure is caller.wait for a proposal that was given to g's worker.
func (p *proposal) waitInTenure(ctx context.Context, g *group) (out outcome, left *wire.Error) {
	tenure := g.whileLeads(g.e.cfg.Self)
	select {
	case out = <-p.done:
		return out, nil
	case <-ctx.Done():
	case <-tenure.Done():
		if g.e.life.Err() == nil { // a shutdown has a more exact answer
			ctx = tenure
		}
	}
	return p.wait(ctx, g.id)
}
