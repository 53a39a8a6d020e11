package link

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/util/syncutil"
)

// mirrorLoop copies what the watch does not show: compactions, leases and users. It polls the
// source for them until ctx ends. Each has its own goroutine, because users may need a snapshot. A
// poll that finds no change writes nothing.
func (s *session) mirrorLoop(ctx context.Context) error {
	// These functions give the longest backoff after a slow poll. A poll of compactions or leases
	// may be slow only because it waited for the copy or the source. So the first never backs off,
	// and the second only in proportion to the number of leases.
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

// poll calls mirror every mirrorInterval, and reports its errors as the problem of the activity
// work. After a slow call it backs off, for maxBackoff at most.
func (s *session) poll(
	ctx context.Context,
	work string,
	mirror func(context.Context, *source.Client) error,
	maxBackoff func() time.Duration,
) error {
	defer s.r.setProblem(work, nil)
	for failures := 0; ctx.Err() == nil; _ = syncutil.Sleep(ctx, untilNext(mirrorInterval)) {
		if s.r.link().State != linkwire.Following {
			continue
		}
		began := time.Now()
		// The guard turns a panic into an error.
		err := s.r.m.node.Guard().Persist(s.r.id, work, func() error {
			return mirror(ctx, s.member)
		})
		if err == nil {
			failures = 0
			s.r.setProblem(work, nil)
		} else {
			// Report a single failure only if it needs an operator.
			failures++
			kind := problemFromError(err).Kind
			lasting := failures > 1 || kind == Credentials || kind == QuotaFull
			if ctx.Err() == nil && lasting {
				s.r.setProblem(work, fmt.Errorf("%s: %w", work, err))
			}
		}
		if backoff := min(mirrorBackoffFactor*time.Since(began), maxBackoff()); backoff > mirrorInterval {
			_ = syncutil.Sleep(ctx, min(backoff, maxMirrorBackoff))
		}
	}
	return ctx.Err()
}

// reconcileCompaction gives the copy the source's compact revision, without which their
// hashes differ.
func (r *runner) reconcileCompaction(ctx context.Context) error {
	if _, err := r.catchUp(ctx); err != nil {
		return err
	}
	return r.withMember(ctx, r.mirrorCompaction)
}

func (r *runner) mirrorCompaction(ctx context.Context, member *source.Client) error {
	compacted, err := member.CompactRevision(ctx)
	if err != nil {
		return err
	}
	return r.compactTo(ctx, compacted)
}

// compactTo compacts the copy at a revision, or as near to it as the copy has come.
func (r *runner) compactTo(ctx context.Context, revision int64) error {
	now := r.machine.Summary()
	revision = min(revision, now.Revision)
	if revision <= now.Compacted {
		return nil
	}
	return r.replayCommands(ctx, linkwire.Compact(revision))
}
