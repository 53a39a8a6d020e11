package host

import (
	"context"
	"errors"
	"time"

	"flotilla/internal/util/backoff"
	"flotilla/internal/util/pipeline"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Propose replicates the command data, has the group's state machine apply it, and returns the
// result.
func (g *Group) Propose(ctx context.Context, data []byte) (Result, error) {
	return g.propose(ctx, data, (*multiraft.Engine).Propose)
}

// engineProposal is one of the engine's methods that propose a command and wait for its result.
type engineProposal func(*multiraft.Engine, context.Context, GroupID, []byte) (Result, error)

func (g *Group) propose(ctx context.Context, data []byte, method engineProposal) (result Result, err error) {
	began := time.Now()
	err = g.admitProposal(ctx, data)
	if err == nil {
		result, err = method(g.host.engine, ctx, g.id, data)
	}
	return result, g.finishProposal(ctx, began, result, err)
}

// admitProposal returns an error if this node must not propose data now.
func (g *Group) admitProposal(ctx context.Context, data []byte) error {
	if err := g.awaitFounding(ctx); err != nil {
		return err
	}
	if err := g.refuseIfHeld(ctx); err != nil {
		return err
	}
	return g.host.machines.CheckCommandVersion(g.id, data)
}

// ProposeWait is Propose for a caller that would rather wait than be refused.
func (g *Group) ProposeWait(ctx context.Context, data []byte) (Result, error) {
	return retryUntilDone(ctx, g, func() (Result, error) { return g.propose(ctx, data, (*multiraft.Engine).ProposeQueued) })
}

// retryUntilDone calls try again while it is refused for a reason that may pass, until ctx ends or
// the node stops.
func retryUntilDone[T any](ctx context.Context, g *Group, try func() (T, error)) (T, error) {
	delays := backoff.New(time.Millisecond, g.host.cfg.Heartbeat)
	for {
		result, err := try()
		if !wire.MayRetryLater(err) || g.host.Err() != nil {
			return result, err
		}
		// sleep also returns an error if ctx ends. That case is handled below.
		if ended := g.sleep(ctx, delays.Next(), err); wire.CodeOf(ended) == wire.CodeStopped {
			return result, ended
		}
		// Return a copy of the last refusal, with the end of ctx as a further cause.
		if ctx.Err() != nil {
			refused, _ := errors.AsType[*Error](err)
			last := *refused
			last.Cause = errors.Join(refused.Cause, context.Cause(ctx))
			return result, &last
		}
	}
}

// finishProposal is called at the end of each proposal. It counts the outcome in the node's
// statistics, and returns the error for the caller. A handle from Monotonic also remembers the
// index of an applied command, so that its later reads see the command.
func (g *Group) finishProposal(ctx context.Context, began time.Time, result Result, err error) error {
	switch {
	case err == nil:
		g.seen.raise(result.Index, result.Term)
		g.host.proposalsApplied.Add(1)
		g.host.commitTimes.Observe(time.Since(began))
	case wire.CodeOf(err) == wire.CodeUnknownOutcome:
		g.host.proposalsUnknown.Add(1)
	default:
		g.host.proposalsNotApplied.Add(1)
	}
	return g.confirmUnknown(ctx, err)
}

// Proposal is a command that Group.ProposeAsync has begun. Its methods are safe for concurrent use.
type Proposal struct {
	done   chan struct{}
	result Result
	err    error
}

// Done returns a channel that is closed when the outcome is known, so that Result does not block.
func (p *Proposal) Done() <-chan struct{} { return p.done }

// Result waits for the outcome and returns what Group.Propose would have returned.
func (p *Proposal) Result() (Result, error) {
	<-p.done
	return p.result, p.err
}

// ProposeAsync is like Propose, but returns without waiting for the outcome.
func (g *Group) ProposeAsync(ctx context.Context, data []byte) *Proposal {
	began := time.Now()
	p := &Proposal{done: make(chan struct{})}
	if err := g.admitProposal(ctx, data); err != nil {
		go func() {
			defer close(p.done)
			p.err = g.finishProposal(ctx, began, Result{}, err)
		}()
		return p
	}

	member := g.host.pipelines.Join(uint64(g.id))
	wait := g.host.engine.Submit(pipeline.With(ctx, member), g.id, data)
	go func() {
		defer close(p.done)
		result, err := wait()
		member.Leave()
		p.result, p.err = result, g.finishProposal(ctx, began, result, err)
	}()
	return p
}
