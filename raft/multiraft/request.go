package multiraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"flotilla/raft/wire"
)

// request is one proposal, query, membership change, leader transfer, barrier or wait for an index,
// from its start to its outcome. The Engine blocks on it in the method wait. The Stepper, which
// runs an engine in simulations, drives it with callbacks instead (stepper.go).
//
//	begin --> waits here (local) -- reply or cancel -> done (out)
//	  |            | answered "not the leader"           ^
//	  |            v                                     |
//	  +-----> goes to the leader (forwardTo) -- reply ---+
//
// "Here" is this node. The fields local and forwardTo say which state the request is in, and it is
// done when neither is set. The group's worker, the goroutine that runs its Raft core, takes the
// requests that wait here.
//
// If the other node refuses a proposal because the leadership has moved, the proposal starts again
// at the new leader (redirected). A request that is refused, or has nothing to wait for, is done
// when begin returns.
type request struct {
	group    wire.GroupID
	op       operation
	data     []byte          // the command or the query
	change   *wire.ChangeSet // for opChange
	target   wire.NodeID     // for opTransfer
	index    wire.Index      // for opWait
	applied  wire.Index      // for a peer's opQueryStale: the applied index before the query
	fromPeer bool            // another node forwarded it
	onlyHere bool            // it must not be forwarded
	// callback receives the local answer for a Call or a forwardedProposal. It is nil if wait
	// is used.
	callback func(outcome)

	g         *group
	local     *caller     // not nil while the request waits here
	proposal  *proposal   // holds local for opPropose, opChange and opBarrier
	read      *read       // holds local for opQuery, opQueryStale and opWait
	forwardTo wire.NodeID // the node to forward it to, else NoNode
	redirects int         // how often it was redirected
	out       outcome     // valid when neither local nor forwardTo is set
}

// do runs r to its end.
func (e *Engine) do(ctx context.Context, r *request) (Result, error) {
	r.begin(e, context.Cause(ctx))
	return r.wait(ctx)
}

// begin starts r and does not wait for the group. If the caller's context has ended already,
// expired is its cause.
func (r *request) begin(e *Engine, expired error) {
	if r.g == nil {
		r.g, r.out.err = e.group(r.group)
		if r.out.err != nil {
			return
		}
	}
	// Each begin function queues the request here and returns nil, or returns why it cannot.
	// r.fail(nil) does nothing. g.view is the state of the Raft core as the worker has last
	// published it.
	switch leader := r.g.view.Load().leader; {
	case r.op == opWait:
		r.fail(r.beginWait())
	case r.op == opTransfer && leader == r.target:
		// The target leads already, so the transfer has succeeded.
	case r.mayForward() && leader != wire.NoNode && leader != e.cfg.Self:
		r.forwardTo = leader
	case expired != nil:
		r.fail(&wire.Error{Code: wire.CodeTimeout, Group: r.group, Cause: expired})
	case r.op == opTransfer:
		r.fail(r.beginTransfer())
	case r.op == opQuery || r.op == opQueryStale:
		r.fail(r.beginRead())
	default:
		r.fail(r.beginProposal())
	}
}

// mayForward reports whether r may be forwarded to the leader. A request that came from a peer is
// never forwarded again. It could otherwise go back and forth between two nodes that each take the
// other for the leader.
func (r *request) mayForward() bool {
	return !r.fromPeer && !r.onlyHere && (r.op == opPropose || r.op == opChange || r.op == opTransfer)
}

// fail makes err the outcome and counts it in Stats, unless it is nil. The failure of an opWait is
// not counted.
func (r *request) fail(err error) {
	if err == nil {
		return
	}
	r.out = outcome{err: err}
	if r.op != opWait {
		r.g.e.stats.count(wire.CodeOf(err))
	}
}

// handleResponse takes the local answer. Afterwards r is done, or goes to the leader that the
// answer names.
func (r *request) handleResponse(out outcome) {
	e := r.g.e
	r.local, r.out = nil, out
	refusal, ok := errors.AsType[*wire.Error](out.err)
	if ok && r.mayForward() && refusal.Code == wire.CodeNotLeader && refusal.Leader != e.cfg.Self {
		r.forwardTo = refusal.Leader
	}
	// For a proposal, proposal.finish has counted the outcome in Stats already.
	if p := r.proposal; p != nil {
		if r.forwardTo != wire.NoNode {
			r.data = bytes.Clone(p.data) // the caller of Submit may have reused its buffer
		}
		p.recycle()
		return
	}

	r.fail(out.err)
	if r.read != nil {
		if out.err == nil && r.op != opWait {
			e.stats.reads.Add(1)
		}
		// Placement moves groups by their work, and only a linearizable read counts as work. A
		// stale read concerns no other replica, and leaves the group asleep.
		if out.err == nil && r.op == opQuery {
			r.g.countWork(1, len(out.result.Value))
		}
		r.read.recycle()
	}
}

// handleCancel ends r after its caller gave up. err is what caller.cancel returned.
func (r *request) handleCancel(err *wire.Error) {
	// A missing leader is the likely reason why the read timed out, so report that.
	if r.read != nil && r.g.view.Load().leader == wire.NoNode {
		err.Code = wire.CodeNoLeader
	}
	r.local = nil
	r.fail(err)
}

// wait blocks until r is done or ctx ends.
func (r *request) wait(ctx context.Context) (Result, error) {
	for {
		if r.local != nil {
			if out, cancelErr := r.waitHere(ctx); cancelErr != nil {
				r.handleCancel(cancelErr)
			} else {
				r.handleResponse(out)
			}
		}
		if r.forwardTo == wire.NoNode {
			return r.out.result, r.out.err
		}

		// The context tenure ends some time after the target has been replaced as the leader. That
		// ends the forwarded call too, so that it does not wait for a dead node.
		tenure := r.g.tenureContext(r.forwardTo)
		result, err := r.g.e.forward(ctx, tenure, r.forwardTo, r.forwardRequest())
		if r.op == opPropose && wire.CodeOf(err) == wire.CodeStopped {
			r.g.awaitSuccessor(ctx, r.forwardTo)
		}
		if ctx.Err() != nil || !r.redirected(err) {
			return result, err
		}
	}
}

// redirected decides what follows when a forwarded request has failed with err. If it is a proposal
// that certainly had no effect, and the leadership has moved meanwhile, r is retried at the new
// leader and the result is true.
func (r *request) redirected(err error) bool {
	refusal, ok := errors.AsType[*wire.Error](err)
	if !ok || r.op != opPropose || r.redirects == maxRedirects {
		return false
	}
	mayWorkElsewhere := refusal.Retryable() || refusal.Code == wire.CodeUnknownGroup
	if refusal.Ambiguous() || !mayWorkElsewhere {
		return false
	}

	e := r.g.e
	leader := cmp.Or(refusal.Leader, r.g.view.Load().leader)
	// Without a known leader a retry is pointless. The exception is an old leader that is stopping,
	// because it is about to hand its leadership over.
	noSuccessor := leader == wire.NoNode && refusal.Code != wire.CodeStopped
	if leader == r.forwardTo || noSuccessor || e.closing.Load() {
		return false
	}

	r.redirects++
	r.proposal = nil
	r.forwardTo = leader
	r.out = outcome{}
	// This node is the new leader, or none is known yet. Give the proposal to the local worker,
	// which proposes it, or holds it until the hand-over ends.
	if leader == e.cfg.Self || leader == wire.NoNode {
		r.forwardTo = wire.NoNode
		r.fail(r.beginProposal())
	}
	return true
}

// awaitSuccessor waits, for an election timeout at most, until a leader that is stopping has
// handed over.
func (g *group) awaitSuccessor(ctx context.Context, leader wire.NodeID) {
	for n := 0; n < g.e.cfg.electionTicks() && g.view.Load().leader == leader && !g.e.closing.Load(); n++ {
		select {
		case <-*g.e.nextTick.Load():
			// This channel is closed at the next tick.
		case <-ctx.Done():
			return
		case <-g.e.done:
		}
	}
}

// waitHere waits for the local answer, as caller.wait does. It adds three things that need a
// goroutine, so a Stepper lacks them:
//   - A linearizable read may be given up here, to be asked at the leader (waitOrFallBack).
//   - A proposal stops waiting for a leader that was replaced (waitInTenure).
//   - If the machine is a ConcurrentQuerier, the query runs on this goroutine, while commands go on
//     being applied (queryConcurrently).
func (r *request) waitHere(ctx context.Context) (out outcome, cancelErr *wire.Error) {
	switch {
	case r.op == opQuery:
		out, cancelErr = r.read.waitOrFallBack(ctx)
	case r.proposal != nil:
		out, cancelErr = r.proposal.waitInTenure(ctx, r.g)
	default:
		out, cancelErr = r.local.wait(ctx, r.group)
	}
	if r.read != nil && r.read.concurrent && cancelErr == nil && out.err == nil {
		return r.g.queryConcurrently(ctx, r.read)
	}
	return out, cancelErr
}
