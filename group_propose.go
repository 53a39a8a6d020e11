package flotilla

import (
	"context"
	"errors"
	"time"

	"flotilla/internal/util/pipeline"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Propose replicates the command data, has the group's state machine apply it, and returns the
// result. If another node is the leader, the command is forwarded to it. A command may have 4 MiB.
//
// The command survives that leader: if the leader crashes, hangs or is cut off, Propose waits for
// the election, and the command is applied once. The result may then come from the machine of
// another replica.
//
// Propose has no timeout of its own. But it stops waiting if no leader is elected within a few
// election timeouts, or most voters are unreachable. From then on it fails immediately with
// CodeNoLeader, as it does before a group's first election. Use ProposeWait to wait longer.
//
// Errors are *Error. Only after CodeUnknownOutcome may the command have been applied. Propose it
// again only if that is harmless or your machine detects repeats.
//
// If Apply fails, the code is CodeUnknownOutcome too, and the message has the text of the machine's
// error or panic. If this node's replica has run the command, errors.Is and errors.As also find
// that error. They do not find an *Error in it, which would pass for a refusal.
//
// That error may be about another command, since one failure ends all commands that wait for the
// replica. So test the code first, and never conclude from the cause that this command was refused.
//
// Propose copies data, so the caller may reuse it when Propose has returned, even with an error.
// The caller may keep and change the result.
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
	return g.checkCommandVersion(data)
}

// ProposeWait is Propose for a caller that would rather wait than be refused. If too many bytes of
// commands are waiting, the command waits for room behind those that came earlier, and is not
// copied meanwhile. While it is refused for another reason that may pass, such as an election, it
// is proposed again, until ctx ends or the node stops. It is never repeated after it may have been
// applied, so CodeUnknownOutcome remains the caller's to handle. If ctx ends, the error is the
// last refusal.
func (g *Group) ProposeWait(ctx context.Context, data []byte) (Result, error) {
	for delay := time.Millisecond; ; delay = min(2*delay, g.host.cfg.Heartbeat) {
		result, err := g.propose(ctx, data, (*multiraft.Engine).ProposeQueued)
		if !wire.MayRetryLater(err) || g.host.Err() != nil {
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
// the proposal fails with CodeOverloaded. The call itself blocks only during Config.FoundingWait,
// and briefly while the group is Held.
//
// Commands are applied in the order of the calls, at any node, also across elections and
// hand-overs. Any command may fail while later ones succeed. If a command depends on another, wait
// for that one's Result.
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
