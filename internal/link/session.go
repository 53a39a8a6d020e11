package link

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/link/source"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
)

var errSilentWatch = errors.New("the source has later revisions, but its watch delivers none")

// session is one watch at one member of the source, the cluster that a keyspace (the copy) follows.
// It belongs to the runner, which works on that link at the keyspace's leader.
//
// A source that is restored from a backup gets another history, which the copy must not mix with
// its own. A member cannot be restored without breaking its watches. So the source's history is
// checked once in each session, and the member can then be trusted for as long as the session
// lasts. Such a session is called verified.
//
// A session has four goroutines, and ends when any of them fails:
//   - receive reads the watch, checks the history, and queues new revisions.
//   - replay commits the queued revisions to the copy.
//   - probeLoop reads the source's revision, to measure the lag and to notice a stuck watch.
//   - publish makes the session available to the runner, and polls for leases, users and
//     compactions.
type session struct {
	r      *runner
	member *source.Client
	ctx    context.Context
	// first is the source's revision when the session began.
	first int64
	// checked is closed once the source is known to continue the history of the copy.
	checked chan struct{}
	queue   *eventQueue

	// responses counts the watch's responses, and through is the last revision that they had.
	responses, through atomic.Int64
	// listening says that the session is blocked in reading the watch. Otherwise it is busy here,
	// as with a full queue, and a lack of responses is not the source's fault.
	listening atomic.Bool
	// activity is notified at each response.
	activity chan struct{}
}

// runSession follows the source through one member until that fails. It never returns nil. timeout
// is how long the watch may stay silent while the source has later revisions.
func (r *runner) runSession(ctx context.Context, timeout time.Duration) error {
	member, revision, err := r.pinMember(ctx)
	if err != nil {
		return err
	}

	work, ctx := errgroup.WithContext(ctx)
	s := &session{
		r:        r,
		member:   member,
		ctx:      ctx,
		first:    revision,
		checked:  make(chan struct{}),
		queue:    newEventQueue(r.tenant.Memory),
		activity: make(chan struct{}, 1),
	}
	defer s.queue.close()

	start := func(name string, loop func(context.Context) error) {
		work.Go(func() error {
			return r.m.node.Guard().Persist(r.id, name, func() error { return loop(ctx) })
		})
	}
	start("receiving revisions", s.receive)
	start(replaying, s.replay)
	start("probing the source", func(ctx context.Context) error {
		return s.probeLoop(ctx, timeout)
	})
	start("polling the source", s.publish)
	return work.Wait()
}

// publish waits until the history is checked, and stores the session in runner.verified for others
// to use. Then it polls for what the watch does not show.
func (s *session) publish(ctx context.Context) error {
	select {
	case <-s.checked:
	case <-ctx.Done():
		return ctx.Err()
	}

	// Restored is set if an earlier session has found that the source contradicts the copy.
	// Although this session's check has passed, clear the mark only after the copy has replayed the
	// source up to s.first. Only that proves that the right source is back.
	if leaderStateOf(s.r.link()).Restored != "" {
		if err := s.r.m.node.AwaitRevision(ctx, s.r.id, s.first); err != nil {
			return err
		}
		if err := s.r.recordRestored(ctx, ""); err != nil {
			return err
		}
	}

	// Clear the problems that status shows for the activities that have now succeeded.
	s.r.setProblem(connecting, nil)
	s.r.setProblem(copyingSnapshot, nil)
	if s.r.revision() >= s.first {
		s.r.setProblem(replaying, nil)
	}

	s.r.verified.Store(s)
	if _, err := s.r.probe(ctx, s.member); err != nil {
		return err
	}
	return s.mirrorLoop(ctx)
}

// probeLoop reads the member's revision periodically, and more often while events arrive. It
// returns when the member hangs, has lost its quorum, or is ahead of a watch that stays silent for
// longer than timeout.
func (s *session) probeLoop(ctx context.Context, timeout time.Duration) error {
	idle := time.NewTimer(idleProbeInterval)
	defer idle.Stop()
	// progressed is when the watch was last known not to be stuck, and responses is the value that
	// s.responses had then.
	responses, progressed := int64(0), time.Now()
	for {
		idle.Reset(untilNext(idleProbeInterval))
		select {
		case <-idle.C:
		case <-s.activity:
			_ = syncutil.Sleep(ctx, untilNext(busyProbeInterval))
		case <-ctx.Done():
			return ctx.Err()
		}

		before := s.responses.Load()
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		revision, err := s.r.probe(limited, s.member)
		cancel()
		after := s.responses.Load()
		// End the session if the probe fails. The exception is a probe without an answer
		// (Unreachable) while the watch delivers, because the answer may be stuck behind
		// many events.
		if err != nil && (after == before || source.KindOf(err) != source.Unreachable) {
			return err
		}
		// The watch is not stuck if it has delivered something, is not being read, or has nothing
		// to deliver.
		if after != responses || !s.listening.Load() || revision <= s.through.Load() {
			responses, progressed = after, time.Now()
		} else if time.Since(progressed) > timeout {
			return errSilentWatch
		}
	}
}

// probe reads the source's revision linearizably, and records it for the lag. It fails if that
// revision is below the one that the copy had before the call, which means that the source has
// gone back.
func (r *runner) probe(ctx context.Context, at *source.Client) (int64, error) {
	asked, applied := time.Now(), r.revision()
	revision, err := at.Revision(ctx)
	if err != nil {
		return 0, err
	}
	r.lag.recordContact(time.Now())
	if err := checkNotBehind(revision, applied); err != nil {
		return 0, err
	}
	r.lag.observe(asked, revision, r.revision())
	return revision, nil
}

// awaitSession waits for a verified session. It fails immediately if the link has a problem that
// prevents one.
func (r *runner) awaitSession(ctx context.Context) (*session, error) {
	for delay := time.Millisecond; ; delay = min(2*delay, minReconnect) {
		if s := r.verified.Load(); s != nil && s.ctx.Err() == nil {
			return s, nil
		}
		if l := r.link(); !l.Replays() {
			return nil, fmt.Errorf("the link's state is %v: %w", l.State, mvccwire.ErrLinkChanged)
		}
		for _, problem := range r.currentProblems() {
			switch problem.Kind {
			case Restored, Replaced, Suspended, Credentials, QuotaFull, Unreachable:
				return nil, &problem
			}
		}
		if err := syncutil.Sleep(ctx, delay); err != nil {
			return nil, r.withProblem(fmt.Errorf("wait for a connection to the source: %w", err))
		}
	}
}

// withMember calls do with the member of a verified session. If the member fails, it calls do again
// in the next session.
func (r *runner) withMember(ctx context.Context, do func(context.Context, *source.Client) error) (err error) {
	// Allow one try for each member, and two to spare.
	for range len(r.dialed.Endpoints) + 2 {
		var s *session
		s, err = r.awaitSession(ctx)
		if err != nil {
			return err
		}
		bound, cancel := mergeContexts(ctx, s.ctx)
		err = do(bound, s.member)
		if err != nil && problemFromError(err).Kind == Unreachable {
			_ = syncutil.Sleep(bound, busyProbeInterval) // give the session time to notice, and end
		}
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		memberFailed := s.ctx.Err() != nil || problemFromError(err).Kind == Unreachable
		if !memberFailed {
			return err
		}
	}
	return r.withProblem(err)
}
