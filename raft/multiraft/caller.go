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
	callerWaiting uint32 = iota // the worker has not taken the request yet
	callerTaken                 // the worker has taken it, so it may have an effect
	callerGone                  // the caller has left
)

// caller connects the loop with a goroutine, or a Stepper's callback, that waits for one outcome. The engine answers at most
// once, and always if the caller stays. Answering never blocks, even if the caller has left.
type caller struct {
	state    atomic.Uint32
	done     chan outcome  // capacity 1
	callback func(outcome) // called instead of filling done, when not nil: it must not block
}

// take marks the request as begun. It returns false if the caller has left already.
func (c *caller) take() bool { return c.state.CompareAndSwap(callerWaiting, callerTaken) }

// gone reports whether the caller has left.
func (c *caller) gone() bool { return c.state.Load() == callerGone }

// answer ends the wait. The engine must not touch c afterwards: its caller may reuse it.
func (c *caller) answer(out outcome) {
	if c.callback != nil {
		c.callback(out)
		return
	}
	c.done <- out
}

// leave gives up the wait and returns the caller's error. It decides what happens to a proposal when its caller leaves:
//
//   - If the worker has not taken the proposal yet, worker.proposeGroup drops it. It is never applied: CodeTimeout.
//   - Otherwise nothing takes it back. It may still commit and be applied, and its result is discarded: CodeUnknownOutcome.
//
// The same holds for a leader transfer. A read has no effect and is never taken.
func (c *caller) leave(id wire.GroupID, cause error) *wire.Error {
	err := &wire.Error{Code: wire.CodeTimeout, Group: id, Cause: cause}
	if c.state.Swap(callerGone) == callerTaken {
		err.Code = wire.CodeUnknownOutcome
	}
	return err
}

// wait returns the outcome. If ctx ends first, the caller leaves, and left is the error of leave.
func (c *caller) wait(ctx context.Context, id wire.GroupID) (out outcome, left *wire.Error) {
	select {
	case out = <-c.done:
		return out, nil
	case <-ctx.Done():
	}
	left = c.leave(id, context.Cause(ctx))
	select {
	case out = <-c.done: // both happened at once: prefer the known outcome
		return out, nil
	default:
		return outcome{}, left
	}
}
