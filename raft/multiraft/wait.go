package multiraft

import (
	"context"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

// This file takes a request through its states on a goroutine that blocks. It decides nothing: a
// Stepper calls the same handlers from its callbacks and ticks.

// do starts r, and waits for its outcome.
func (e *Engine) do(ctx context.Context, r *request) (Result, error) {
	r.begin(e, context.Cause(ctx))
	return r.wait(ctx)
}

// wait blocks until r is done or ctx ends.
func (r *request) wait(ctx context.Context) (Result, error) {
	for !r.isDone() {
		r.waitOnce(ctx)
	}
	return r.finish()
}

// waitOnce waits for what r waits for in its present state, and takes r to the next.
func (r *request) waitOnce(ctx context.Context) {
	switch {
	case r.paused:
		r.e.awaitTick(ctx)
		if ctx.Err() != nil {
			r.giveUp(context.Cause(ctx))
		} else {
			r.handlePauseEnd()
		}
	case r.awaitsTurn:
		r.member.Await(ctx)
		r.handleTurnChange(context.Cause(ctx))
	case r.local != nil:
		if out, cancelErr := r.waitHere(ctx); cancelErr != nil {
			r.handleCancel(cancelErr)
		} else {
			r.handleResponse(out)
		}
	default:
		r.waitForPeer(ctx)
	}
}

// waitForPeer forwards r, and processes the reply.
func (r *request) waitForPeer(ctx context.Context) {
	req, ready := r.forwardRequest(budget.From(ctx))
	if !ready {
		return
	}
	if r.member != nil && r.stage != attempting {
		ctx = pipeline.With(ctx, nil) // a question is no part of the pipeline
	}
	result, err := r.e.forwardUnless(ctx, r.until, r.earlyAnswer(), r.forwardTo, req)
	if err == wire.ErrAnswered {
		r.handleEarlyAnswer()
		return
	}
	if err != nil && ctx.Err() != nil {
		r.abandonForward(toWireError(r.group, err, wire.CodeInternal), context.Cause(ctx))
		return
	}
	r.handleReply(result, err)
}

// awaitTick waits for the next tick, or until ctx ends or the engine stops.
func (e *Engine) awaitTick(ctx context.Context) {
	select {
	case <-*e.nextTick.Load():
		// This channel is closed at the next tick.
	case <-ctx.Done():
	case <-e.done:
	}
}

// waitHere waits for the local answer, as caller.wait does, but only while checkWait allows.
//
// If the machine is a ConcurrentQuerier, the answer to a query only says that the read's index is
// applied. queryConcurrently then runs the query, while commands go on being applied.
func (r *request) waitHere(ctx context.Context) (out outcome, cancelErr *wire.Error) {
	switch {
	case r.stage == awaitingRoom:
		return r.waitForRoom(ctx)
	case r.proposal != nil:
		// Nothing makes a proposal give up while its reign lasts, so ticks need not wake it.
		select {
		case out = <-r.local.done:
			return out, nil
		case <-ctx.Done():
		case <-r.until.Done():
		}
		return r.waitWithChecks(ctx)
	case r.stage != attempting:
		return r.waitWithChecks(ctx)
	case r.op == opQuery:
		out, cancelErr = r.waitWithChecks(ctx)
	case r.op == opQueryStale:
		out, cancelErr = r.read.wait(ctx, r.group)
	default:
		return r.local.wait(ctx, r.group)
	}
	if r.read.concurrent && cancelErr == nil && out.err == nil {
		return r.g.queryConcurrently(ctx, r.read)
	}
	return out, cancelErr
}

// waitWithChecks is caller.wait, and also calls checkWait at each tick.
func (r *request) waitWithChecks(ctx context.Context) (out outcome, cancelErr *wire.Error) {
	for cancelErr == nil {
		select {
		case out = <-r.local.done:
			return out, nil
		case <-*r.e.nextTick.Load():
			cancelErr = r.checkWait()
		case <-ctx.Done():
			if r.read != nil {
				return r.read.wait(ctx, r.group)
			}
			return r.local.wait(ctx, r.group)
		}
	}
	return r.local.answerOr(cancelErr)
}

func (r *request) waitForRoom(ctx context.Context) (out outcome, cancelErr *wire.Error) {
	select {
	case out = <-r.local.done:
		return out, nil
	case <-ctx.Done():
		return outcome{}, r.local.cancel(r.group, context.Cause(ctx))
	case <-r.e.done:
		return outcome{}, r.local.cancel(r.group, errStopped)
	}
}
