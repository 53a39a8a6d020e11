package multiraft

import (
	"bytes"
	"cmp"
	"context"
	"errors"

	"flotilla/raft/wire"
)

// request is one call to the engine, from its start to its outcome: a proposal, a query, a
// membership change, a leader transfer, a barrier (which commits an empty entry), or a wait until
// an index is applied.
//
// begin starts a request. It then either waits on this node ("here") for the group's worker, the
// goroutine that runs the Raft core, or has to be forwarded to the leader's node:
//
//	begin --> waits here (local) -- reply or cancel -> done (out)
//	  |            | answered "not the leader"           ^
//	  |            v                                     |
//	  +-----> goes to the leader (forwardTo) -- reply ---+
//
// The fields local and forwardTo say which state the request is in, and it is done when neither is
// set. If the other node refuses a proposal because the leadership has moved, the proposal starts
// again at the new leader (redirected). A request that begin refuses, or that has nothing to wait
// for, is done when begin returns.
//
// The Engine takes a request through these states in the method wait, which blocks. The Stepper,
// which runs an engine in simulations, uses callbacks instead (stepper.go).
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
	// callback, if not nil, receives the worker's answer for a request on which no goroutine waits:
	// a Stepper's Call, or a proposal from another node (forwardedProposal).
	callback func(outcome)

	g         *group
	local     *caller     // not nil while the request waits here
	proposal  *proposal   // contains *local, for opPropose, opChange and opBarrier
	read      *read       // contains *local, for opQuery, opQueryStale and opWait
	forwardTo wire.NodeID // the node to forward it to, else NoNode
	redirects int         // how often it was redirected
	out       outcome     // valid when neither local nor forwardTo is set
}

// do starts r, and waits for its outcome.
func (e *Engine) do(ctx context.Context, r *request) (Result, error) {
	r.begin(e, context.Cause(ctx))
	return r.wait(ctx)
}

// begin starts r and does not wait for the group. ctxCause is the cause with which the caller's
// context has ended, or nil if it has not.
func (r *request) begin(e *Engine, ctxCause error) {
	if r.g == nil {
		r.g, r.out.err = e.group(r.group)
		if r.out.err != nil {
			return
		}
	}
	// beginWait, beginTransfer, beginRead and beginProposal each queue the request here and return
	// nil, or return why they cannot. r.fail(nil) does nothing. g.view is the state of the Raft
	// core as the worker has last published it.
	switch leader := r.g.view.Load().leader; {
	case r.op == opWait:
		r.fail(r.beginWait())
	case r.op == opTransfer && leader == r.target:
		// The target leads already, so the transfer has succeeded.
	case r.mayForward() && leader != wire.NoNode && leader != e.cfg.Self:
		r.forwardTo = leader
	case ctxCause != nil:
		r.fail(&wire.Error{Code: wire.CodeTimeout, Group: r.group, Cause: ctxCause})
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

// fail makes err the outcome of r, and counts it in Stats unless r is an opWait. It does nothing if
// err is nil.
func (r *request) fail(err error) {
	if err == nil {
		return
	}
	r.out = outcome{err: err}
	if r.op != opWait {
		r.g.e.stats.count(wire.CodeOf(err))
	}
}

// handleResponse processes the answer of this node's worker. If the answer is "not the leader" and
// names a leader to which r may be forwarded, it sets r.forwardTo. Otherwise r is done.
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
	if r.read == nil {
		return
	}
	if out.err == nil {
		r.countRead(len(out.result.Value))
	}
	r.read.recycle()
}

// countRead counts a read that has succeeded with an answer of the given size.
func (r *request) countRead(bytes int) {
	if r.op != opWait {
		r.g.e.stats.reads.Add(1)
	}
	// Placement balances the nodes by the work that their groups count. Only a linearizable read
	// counts as work, since a stale read involves no other replica and does not wake a sleeping
	// group.
	if r.op == opQuery {
		r.g.countWork(1, bytes)
	}
}

// handleCancel ends r with the error err, after its caller has stopped waiting for the worker. err
// comes from caller.cancel, which knows whether the worker had already accepted the request.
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

		// Forward r. The call must not wait for a dead node, so it also ends with tenure. That is a
		// context that is cancelled some time after r.forwardTo has been replaced as the leader.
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

// redirected starts r again at the new leader, after the node to which r was forwarded has failed
// it with err. It does so only for a proposal that certainly had no effect, and only if the
// leadership has moved meanwhile. It reports whether it has started r again.
func (r *request) redirected(err error) bool {
	refusal, ok := errors.AsType[*wire.Error](err)
	if !ok || r.op != opPropose || r.redirects == maxRedirects {
		return false
	}
	mayWorkElsewhere := refusal.Retryable() || refusal.Code == wire.CodeUnknownGroup
	// After an ambiguous error the proposal may have been committed, and a retry could apply
	// it twice.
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

// awaitSuccessor waits until the given node is not the known leader any more, but at most for an
// election timeout. It is called when that node has refused a proposal because it is stopping.
func (g *group) awaitSuccessor(ctx context.Context, leader wire.NodeID) {
	for range g.e.cfg.electionTicks() {
		if g.view.Load().leader != leader || g.e.closing.Load() {
			return
		}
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
//   - If the machine is a ConcurrentQuerier, the local answer only says that the read's index is
//     applied. queryConcurrently then runs the query, while commands go on being applied.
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
