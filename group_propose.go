package flotilla

import (
	"bytes"
	"context"
	"errors"
	"time"

	"flotilla/internal/cluster/retry"
	"flotilla/internal/util/pipeline"
)

// Propose replicates the command data, has the group's state machine apply it, and returns the
// result. If another node is the leader, the command is forwarded to it. A command may have 4 MiB.
// A leader of version 0.5 or older refuses more than 1 MiB and 64 KiB with CodeTooLarge.
//
// At a node with a replica, the command survives that leader: if the leader crashes, hangs or is
// cut off, Propose waits for the election, and the command is applied once. The result may then
// come from the local machine. This needs upgrade level 6. Below it, and without a replica, Propose
// waits only for an orderly hand-over.
//
// Propose has no timeout of its own. But it stops waiting if no leader is elected within a few
// election timeouts, or most voters are unreachable. From then on it fails immediately with
// CodeNoLeader, as it does before a group's first election. Use ProposeWait to wait longer.
//
// Errors are *Error. Only after CodeUnknownOutcome may the command have been applied. Propose it
// again only if that is harmless or your machine detects repeats.
//
// Propose copies data, so the caller may reuse it when Propose has returned, even with an error.
// The caller may keep and change the result.
func (g *Group) Propose(ctx context.Context, data []byte) (Result, error) {
	began := time.Now()
	if err := g.checkCommandVersion(data); err != nil {
		return Result{}, g.finishProposal(ctx, began, Result{}, err)
	}
	result, err := g.propose(ctx, data)
	return result, g.finishProposal(ctx, began, result, err)
}

func (g *Group) propose(ctx context.Context, data []byte) (Result, error) {
	if g.inService() {
		return g.host.engine.Propose(ctx, g.id, data)
	}
	return g.proposeElsewhere(ctx, data)
}

// ProposeWait is Propose for a caller that would rather wait than be refused. While the command is
// refused for a reason that may pass, such as an election or a full queue, it is proposed again,
// until ctx ends or the node stops. It is never repeated after it may have been applied, so
// CodeUnknownOutcome remains the caller's to handle. If ctx ends, the error is the last refusal.
func (g *Group) ProposeWait(ctx context.Context, data []byte) (Result, error) {
	for delay := time.Millisecond; ; delay = min(2*delay, g.host.cfg.Heartbeat) {
		result, err := g.Propose(ctx, data)
		if !retry.Later(err) || g.host.Err() != nil {
			return result, err
		}
		// sleep also returns an error if ctx ends. That case is handled below.
		if ended := g.sleep(ctx, delay, err); CodeOf(ended) == CodeStopped {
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
	case CodeOf(err) == CodeUnknownOutcome:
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

// Result waits for the outcome and returns what Group.Propose would have returned. It need not
// be called.
func (p *Proposal) Result() (Result, error) {
	<-p.done
	return p.result, p.err
}

// ProposeAsync is like Propose, but returns without waiting for the outcome. It copies data before
// it returns. ctx applies to the whole proposal. If too many bytes of commands are waiting already,
// the proposal fails with CodeOverloaded.
//
// While the group's leader stays, commands are applied in the order of the calls, at any node.
// Below upgrade level 6 that is certain only at the leader. Any command may fail while later ones
// succeed. If a command depends on another, wait for that one's Result.
func (g *Group) ProposeAsync(ctx context.Context, data []byte) *Proposal {
	began := time.Now()
	var wait func() (Result, error)
	if err := g.checkCommandVersion(data); err != nil {
		wait = func() (Result, error) { return Result{}, err }
	} else if status, _ := g.host.engine.GroupStatus(g.id); status.Leader == g.host.identity.NodeID {
		wait = g.host.engine.Submit(ctx, g.id, data)
	} else {
		wait = g.joinPipeline(ctx, bytes.Clone(data))
	}
	p := &Proposal{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		result, err := wait()
		p.result, p.err = result, g.finishProposal(ctx, began, result, err)
	}()
	return p
}

// joinPipeline gives the command data its place among the group's commands that travel to another
// node. It returns the function that sends the command in its turn, and waits for the outcome.
func (g *Group) joinPipeline(ctx context.Context, data []byte) (wait func() (Result, error)) {
	member := g.host.pipelines.Join(uint64(g.id))
	return func() (Result, error) {
		defer member.Leave()
		member.AwaitTurn(ctx)
		return g.propose(pipeline.With(ctx, member), data)
	}
}
