package link

import (
	"context"
	"errors"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/server/link/source"
)

// barrierService asks a keyspace's leader for a barrier, which is a revision that a linearizable
// read must wait for.
//
// A copy lags behind its source. A link may "forward", which means that clients' writes are passed
// on to the source. A linearizable read of the copy must then see all that the source has
// acknowledged:
//  1. The node that serves the read calls Forwarder.Barrier, which asks the keyspace's leader.
//  2. The leader reads the source's revision, and waits until the copy has it (serveBarrier). That
//     revision is the barrier.
//  3. Any replica that has reached the barrier may answer the read.
//
// A switch ends the following: the source is made to refuse writes, and the keyspace takes over. A
// request is blocked if it cannot be served at the moment, as during a switch. It has had no
// effect, and is tried again.
var barrierService = newLeaderService[struct{}, barrierReply]("link.barrier")

// barrierReply has the barrier's revision, or the reason why the leader could not get one. Blocked
// is "" on success.
type barrierReply struct {
	Revision int64
	Blocked  blockedError
}

// Barrier returns a revision that includes every write which the source had acknowledged before the
// call. The keyspace's leader has applied that revision. Barrier tries again while it is blocked,
// and has the same deadline and errors as Forwarder.Send.
//
// The leader that answers may have been deposed, and the keyspace may have switched long ago and
// taken writes of its own. So the revision is only a lower bound, and the read that follows must
// itself be a linearizable read of the keyspace (linkwire.AfterBarrier).
func (f *Forwarder) Barrier(ctx context.Context) (revision int64, err error) {
	err = retryWhileBlocked(ctx, func() error {
		revision, err = f.barrier.do(ctx, f.askBarrier)
		return err
	})
	return revision, err
}

// askBarrier asks the keyspace's leader once for a barrier.
func (f *Forwarder) askBarrier(ctx context.Context) (int64, error) {
	// Make sure that the link forwards, which it does if Refusal returns nil. Usually the local
	// replica shows that. The costly linearizable read of the link, f.readRefusal, is needed only
	// if there is no local replica, or if that replica shows a link that does not forward, because
	// it may be out of date.
	if l, here := f.m.node.LocalLink(f.group.ID()); !here || Refusal(l) != nil {
		if err := f.readRefusal(ctx); err != nil {
			return 0, err
		}
	}

	// The leader gives up after tryTimeout. Wait a little longer, so that its reason can arrive.
	limited, cancel := context.WithTimeout(ctx, tryTimeout+maxRetryDelay)
	defer cancel()
	reply, err := barrierService.call(limited, f.m, f.group.ID(), struct{}{})
	switch {
	case err == nil && reply.Blocked == "":
		return reply.Revision, nil
	case errors.Is(err, ErrNoLink):
		// The keyspace has no link. Count that as blocked, unless the check below explains
		// the failure.
		err = errBlockedBySwitch
	case err == nil:
		err = reply.Blocked
	}

	// The call has failed. If the link does not forward at all, as after a switch, return that
	// reason instead. Otherwise return err as a failure without effect, since a barrier changes
	// nothing.
	if refusal := f.readRefusal(ctx); refusal != nil && ctx.Err() == nil {
		return 0, refusal
	}
	return 0, asNotApplied(err)
}

// readRefusal reads the link linearizably. It returns nil if the link forwards, and otherwise the
// reason why it does not (see Refusal).
func (f *Forwarder) readRefusal(ctx context.Context) error {
	l, _, err := f.readLink(ctx, linkwire.InfoQuery())
	if err != nil {
		return err
	}
	return Refusal(l)
}

// serveBarrier answers barrierService. The runner is the code that works on a link at the
// keyspace's leader.
func (r *runner) serveBarrier(ctx context.Context, _ struct{}) (barrierReply, error) {
	ctx, cancel := context.WithTimeout(ctx, tryTimeout)
	defer cancel()
	if blocked := r.whyNotForward(); blocked != "" {
		return barrierReply{Blocked: blocked}, nil
	}
	// If another follower has fenced the source, its revision is no longer the latest.
	var revision int64
	err := r.withMember(ctx, func(ctx context.Context, member *source.Client) (err error) {
		revision, err = r.catchUpWith(ctx, member.OnBehalfOfClients())
		return err
	})
	if err != nil {
		return barrierReply{Blocked: r.blockedBy(err)}, nil
	}
	return barrierReply{Revision: revision}, nil
}

// sharedBarrier lets the reads at one node share their requests for a barrier. Only one request is
// under way at a time. A read that arrives meanwhile cannot use that request's answer, which may
// miss a write that was acknowledged after the request began. So all such reads wait, and share the
// next request.
type sharedBarrier struct {
	inFlight *semaphore.Weighted // a lock that can be waited for with a context
	begun    atomic.Uint64       // the number of requests that have begun

	// Guarded by inFlight.
	answered uint64 // the number of the request that gave revision and err
	revision int64
	err      error
}

func newSharedBarrier() *sharedBarrier { return &sharedBarrier{inFlight: semaphore.NewWeighted(1)} }

// do returns the result of a call of ask that began after this call did.
func (b *sharedBarrier) do(ctx context.Context, ask func(context.Context) (int64, error)) (int64, error) {
	// Requests are numbered from 1. Those up to tooOld began before this call, so it cannot use
	// their answers.
	tooOld := b.begun.Load()
	if err := b.inFlight.Acquire(ctx, 1); err != nil {
		return 0, &flotilla.Error{Code: flotilla.CodeTimeout, Cause: err}
	}
	defer b.inFlight.Release(1)
	if b.answered > tooOld {
		return b.revision, b.err
	}
	number := b.begun.Add(1)
	revision, err := ask(ctx)
	if ctx.Err() == nil { // do not share the failure that one client's short deadline has caused
		b.answered, b.revision, b.err = number, revision, err
	}
	return revision, err
}
