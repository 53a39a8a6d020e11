package multiraft

import (
	"context"
	"sync/atomic"

	"flotilla/raft/wire"
)

// Result is the outcome of an applied command.
type Result struct {
	// Index and Term are those of the entry that carried the command.
	Index wire.Index
	Term  wire.Term
	// Value is what the state machine returned for it; the caller owns it.
	Value []byte
}

// outcome ends a caller's wait.
type outcome struct {
	result Result
	err    error
}

// The states of a caller.
const (
	callerWaiting   uint32 = iota // the worker has not taken the request yet
	callerAccepted                // the worker has taken it, so it may have an effect
	callerCancelled               // the caller has cancelled
)

// caller is the place where somebody waits for the outcome of one request to the engine. Normally a
// goroutine waits on done. With a Stepper, which drives the engine without goroutines, callback is
// called instead.
//
// The request goes to the group's worker, and the one who waits may cancel at any time. state
// decides the race between the two: either the worker accepts the request first, or the request is
// cancelled first and has no effect.
//
// The engine answers exactly once, except that it may leave a cancelled request unanswered.
// Answering never blocks.
type caller struct {
	state    atomic.Uint32
	done     chan outcome  // capacity 1
	callback func(outcome) // called instead of filling done, when not nil: it must not block
}

// accept marks the request as begun. It returns false if the caller has cancelled already.
func (c *caller) accept() bool { return c.state.CompareAndSwap(callerWaiting, callerAccepted) }

// cancelled reports whether the caller has cancelled.
func (c *caller) cancelled() bool { return c.state.Load() == callerCancelled }

// respond ends the wait. The engine must not touch c afterwards, because the one who waited may
// reuse it.
func (c *caller) respond(out outcome) {
	if c.callback != nil {
		c.callback(out)
		return
	}
	c.done <- out
}

// cancel gives up the wait and returns the caller's error. It decides what happens to a proposal
// when its caller cancels:
//
//   - If the worker has not accepted the proposal yet, worker.proposeGroup drops it. It is never
//     applied: CodeTimeout.
//   - Otherwise it cannot be withdrawn. It may still commit and be applied, and its result is
//     discarded: CodeUnknownOutcome.
//
// The same holds for a leader transfer. A read has no effect, so it is never marked as accepted,
// and gets CodeTimeout.
func (c *caller) cancel(id wire.GroupID, cause error) *wire.Error {
	err := &wire.Error{Code: wire.CodeTimeout, Group: id, Cause: cause}
	if c.state.Swap(callerCancelled) == callerAccepted {
		err.Code = wire.CodeUnknownOutcome
	}
	return err
}

// wait returns the outcome. If ctx ends first, the caller cancels, and cancelErr is the error
// of cancel.
func (c *caller) wait(ctx context.Context, id wire.GroupID) (out outcome, cancelErr *wire.Error) {
	select {
	case out = <-c.done:
		return out, nil
	case <-ctx.Done():
	}
	cancelErr = c.cancel(id, context.Cause(ctx))
	select {
	case out = <-c.done: // both happened at once: prefer the known outcome
		return out, nil
	default:
		return outcome{}, cancelErr
	}
}
