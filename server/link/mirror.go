package link

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// mirrorLoop copies (mirrors) the source's compactions, leases and users until ctx ends.
//
// A link keeps a local keyspace, the copy, equal to its source. Changes of keys arrive through a
// watch at one member of the source (s.member). These three things do not show in a watch, so
// mirrorLoop polls for them. Each has its own goroutine, because reading the users may need a whole
// snapshot of the source, which must not delay the others. A poll that finds no change writes
// nothing.
//
// s.r is the link's runner. It has the copy's state machine, and records the link's current problem
// for each activity (setProblem), which the status shows.
func (s *session) mirrorLoop(ctx context.Context) error {
	// poll pauses after a slow call, to spare the source. Each of these three functions returns the
	// longest pause for one kind of poll. Copying users may be expensive for the source, so it may
	// get the full pause. The other polls may be slow only because they had to wait for the copy or
	// the source. So compactions get no pause, and leases only one in proportion to their number.
	none := func() time.Duration { return 0 }
	byLeases := func() time.Duration {
		return time.Duration(s.r.machine.Summary().Leases) * backoffPerLease
	}
	longest := func() time.Duration { return maxMirrorBackoff }
	var polls errgroup.Group
	polls.Go(func() error { return s.poll(ctx, "copying compactions", s.r.mirrorCompaction, none) })
	polls.Go(func() error { return s.poll(ctx, "copying leases", s.r.mirrorLeases, byLeases) })
	polls.Go(func() error { return s.poll(ctx, "copying users", s.r.mirrorUsers, longest) })
	return polls.Wait()
}

// poll calls mirror every mirrorInterval while the link is in the state Following. work is the name
// of the activity, under which its errors are recorded as the link's problem. After a slow call,
// poll pauses for mirrorBackoffFactor times as long as the call took, but for no longer than
// maxBackoff returns.
func (s *session) poll(
	ctx context.Context,
	work string,
	mirror func(context.Context, *source.Client) error,
	maxBackoff func() time.Duration,
) error {
	defer s.r.setProblem(work, nil)
	failures := 0 // the number of calls in a row that have failed
	for ctx.Err() == nil {
		if s.r.link().State == linkwire.Following {
			began := time.Now()
			// Guard().RunWithBackoff calls the function, and turns a panic into an error.
			err := s.r.m.node.Guard().RunWithBackoff(s.r.id, work, func() error {
				return mirror(ctx, s.member)
			})
			if err == nil {
				failures = 0
				s.r.setProblem(work, nil)
			} else {
				failures++
				s.reportPollFailure(ctx, work, err, failures)
			}
			pauseAfterSlowPoll(ctx, time.Since(began), maxBackoff())
		}
		_ = syncutil.Sleep(ctx, untilNext(mirrorInterval))
	}
	return ctx.Err()
}

// reportPollFailure records err as the problem of the activity work. Most failures are transient,
// so it does that only from the second failure in a row. Wrong credentials and a full quota need an
// operator, and are reported immediately.
func (s *session) reportPollFailure(ctx context.Context, work string, err error, failures int) {
	kind := problemFromError(err).Kind
	lasting := failures > 1 || kind == Credentials || kind == QuotaFull
	if ctx.Err() == nil && lasting {
		s.r.setProblem(work, fmt.Errorf("%s: %w", work, err))
	}
}

// pauseAfterSlowPoll sleeps in proportion to the time that a poll took, for at most limit. It skips
// a pause that would be no longer than the normal interval between polls.
func pauseAfterSlowPoll(ctx context.Context, took, limit time.Duration) {
	backoff := min(mirrorBackoffFactor*took, limit)
	if backoff > mirrorInterval {
		_ = syncutil.Sleep(ctx, min(backoff, maxMirrorBackoff))
	}
}

// reconcileCompaction lets the copy catch up, and then compacts it at the same revision as the
// source. A hash covers the history since the last compaction, so the hashes of copy and source can
// be compared only after this.
func (r *runner) reconcileCompaction(ctx context.Context) error {
	if _, err := r.catchUp(ctx); err != nil {
		return err
	}
	return r.withMember(ctx, r.mirrorCompaction)
}

// mirrorCompaction asks member for the revision at which the source is compacted, and compacts the
// copy there.
func (r *runner) mirrorCompaction(ctx context.Context, member *source.Client) error {
	compacted, err := member.CompactRevision(ctx)
	if err != nil {
		return err
	}
	return r.compactTo(ctx, compacted)
}

// compactTo compacts the copy at the given revision. If the copy has not reached that revision yet,
// it is compacted at its current one.
func (r *runner) compactTo(ctx context.Context, revision int64) error {
	now := r.machine.Summary()
	revision = min(revision, now.Revision)
	if revision <= now.Compacted {
		return nil
	}
	return r.replayCommands(ctx, linkwire.Compact(revision))
}
