package link

import (
	"context"
	"errors"
	"sync"
	"time"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// These are the activities of following. An activity that fails has a problem, which the status
// shows. Each has at most one (setProblem), which is cleared when that activity next succeeds.
const (
	connecting      = "connecting to the source"
	replaying       = "replaying revisions"
	copyingSnapshot = "copying a snapshot"
)

// errNeedsSnapshot says that only a snapshot can bring the copy up to date.
var errNeedsSnapshot = errors.New("the source has compacted revisions that the copy lacks")

// wantsCopy reports whether a snapshot of the source should replace the keyspace. That is so if the
// keyspace still awaits its first contents (Copying). It is also so if the keyspace has diverged
// from the source and an administrator has agreed to discard it. That consent is stored in the link
// as Discard, the id of the group that may be replaced. r.id is this keyspace's group.
func (r *runner) wantsCopy(l linkwire.Link) bool {
	return l.State == linkwire.Copying || (l.State == linkwire.Diverged && leaderStateOf(l).Discard == r.id)
}

// followLoop is the loop that keeps a copy up to date. Each step of the loop does this:
//
//  1. It runs a session, which watches one member of the source and replays its revisions into the
//     copy, until something fails.
//  2. If a watch cannot bring the copy up to date, it uses a snapshot of the source. It skips the
//     session if the link asks for a snapshot from the start.
//  3. It reports the error as a problem of the link, and waits before the next step.
//
// The embedded runner does all the work of this link at the keyspace's leader. The other fields
// belong to the goroutine of runner.follow.
type followLoop struct {
	*runner
	// reconnectDelay is the last wait after a failed session, and recopyDelay is the last wait
	// after a failed copy of a snapshot. Each doubles with every failure.
	reconnectDelay, recopyDelay time.Duration
	// watchTimeout is how long the next session's watch may deliver nothing before it is given up.
	watchTimeout time.Duration
}

// follow runs until ctx ends. It keeps the copy up to date whenever the link is in a state that
// replays the source's changes, or that wants a snapshot. In any other state it clears its problems
// and waits.
func (r *runner) follow(ctx context.Context) {
	active := func(l linkwire.Link) bool { return l.Replays() || r.wantsCopy(l) }
	for r.awaitLink(ctx, active) {
		f := followLoop{runner: r, watchTimeout: watchIdleTimeout}
		r.repeatWhile(ctx, active, f.step)
		for _, work := range []string{connecting, replaying, copyingSnapshot} {
			r.setProblem(work, nil)
		}
	}
}

// repeatWhile calls step again and again while met returns true for the link. As soon as met
// returns false, it cancels the running step and returns.
func (r *runner) repeatWhile(ctx context.Context, met func(linkwire.Link) bool, step func(context.Context)) {
	var watching sync.WaitGroup
	defer watching.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	watching.Go(func() {
		defer cancel()
		defer r.m.node.Guard().Recover(r.id, "watching the link's state", nil)
		r.awaitLink(ctx, func(l linkwire.Link) bool { return !met(l) })
	})
	for ctx.Err() == nil {
		step(ctx)
	}
}

// step is one pass of the loop. It runs a session until that fails, and copies a snapshot of the
// source if one is needed. Then it reports the error, and waits until another try is worthwhile.
func (f *followLoop) step(ctx context.Context) {
	began := time.Now()
	var err error
	if !f.wantsCopy(f.link()) {
		err = f.runSession(ctx, f.watchTimeout)
		// Tell the measurement of the copy's lag that the source is no longer being watched.
		f.lag.disconnect()
	}
	// runSession never returns nil, so a nil err means that the link wants a snapshot.
	sessionSkipped := err == nil
	if sessionSkipped || callsForSnapshot(err) {
		err = f.copyOrWait(ctx, err)
	}
	if err == nil || ctx.Err() != nil {
		return
	}

	// Back off exponentially, but return to the shortest wait if this step has run for a long time
	// before it failed.
	if time.Since(began) > unreachableAfter {
		f.reconnectDelay = 0
	}
	f.reconnectDelay = min(max(2*f.reconnectDelay, minReconnect), maxReconnect)
	f.handleFailure(ctx, err)
	_ = syncutil.Sleep(ctx, f.reconnectDelay)
}

// callsForSnapshot reports whether a session has ended with err because a watch cannot bring the
// copy up to date, or only at too high a cost.
func callsForSnapshot(err error) bool {
	return errors.Is(err, errNeedsSnapshot) ||
		errors.Is(err, errLongBacklog) ||
		source.KindOf(err) == source.TooLarge
}

// handleFailure records the error of a step as a problem of the activity that has failed. For some
// errors it also prepares the next step, by waiting or by changing a timeout.
func (f *followLoop) handleFailure(ctx context.Context, err error) {
	switch problem := problemFromError(err); {
	case source.KindOf(err) == source.Compacted:
		// The source has compacted a revision that the session asked for. That is not reported as a
		// problem, because the next session finds out whether the copy needs a snapshot.
	case errors.Is(err, errSilentWatch):
		// The source may only be slow to read the backlog, so give the next watch more time.
		f.setProblem(replaying, err)
		f.watchTimeout = min(2*f.watchTimeout, maxWatchIdleTimeout)
	case problem.Kind == Restored:
		// The source's history contradicts the copy. Store that in the link for later leaders, and
		// then check the source again only at long intervals.
		f.setProblem(connecting, err)
		if f.recordRestored(ctx, problem.Detail) == nil {
			f.reconnectDelay = recheckRestored
		}
	case problem.Kind == QuotaFull:
		f.setProblem(replaying, err)
		f.awaitSpace(ctx, maxRecopy)
	case problem.Kind == Stalled && source.KindOf(err) == "":
		// The error does not come from the source, so it is the replay here that has failed.
		f.setProblem(replaying, err)
	default:
		f.setProblem(connecting, err)
	}
}

// awaitSpace waits, for at most limit, until it is worth trying again to replay into a keyspace
// whose quota is full. The wait ends in these cases:
//   - The quota has changed, or the keyspace has shrunk or is no longer full.
//   - The source has compacted further than the copy. The copy can then compact too, and
//     free space.
//   - A call to the source fails.
//
// It polls the source and keeps no watch open, because a watch that is not read burdens the source.
func (r *runner) awaitSpace(ctx context.Context, limit time.Duration) {
	before := r.machine.Summary()
	end := time.Now().Add(limit)
	for time.Now().Before(end) && syncutil.Sleep(ctx, untilNext(idleProbeInterval)) == nil {
		if now := r.machine.Summary(); now.Quota != before.Quota || now.Size < before.Size || !now.NoSpace {
			return
		}
		if _, err := r.probe(ctx, r.source); err != nil {
			return
		}
		if compacted, err := r.source.CompactRevision(ctx); err != nil || compacted > before.Compacted {
			return
		}
	}
}

// untilNext returns the time until the next multiple of interval, so that the timers of all links
// wake the process together.
func untilNext(interval time.Duration) time.Duration {
	return interval - time.Duration(time.Now().UnixNano())%interval
}
