package link

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

var errSilentWatch = errors.New("the source has later revisions, but its watch delivers none")

// session is one watch through which the copy follows its source. The watch stays at one member of
// the source. The session belongs to the runner, which maintains the link to the source on the node
// that leads the keyspace.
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
//   - publishAndPoll makes the session available to the runner, and polls for leases, users and
//     compactions.
type session struct {
	r      *runner
	member *source.Client
	ctx    context.Context
	// startRevision is the source's revision when the session began.
	startRevision int64
	// historyChecked is closed once the source is known to continue the history of the copy.
	historyChecked chan struct{}
	queue          *eventQueue

	// watch is nil until receive has opened it.
	watch atomic.Pointer[source.Watch]
	// responses counts the watch's responses. deliveredThrough is the last revision that the watch
	// has delivered.
	responses, deliveredThrough atomic.Int64
	// listening is true while receive waits for the watch's next response. It is false while
	// receive does other work, such as waiting for room in the queue. A lack of responses is then
	// not the source's fault.
	listening atomic.Bool
	// activity is notified at each response.
	activity chan struct{}
}

// runSession follows the source through one member until the session fails. It never returns nil.
// timeout is how long the watch may stay silent while the source has later revisions.
func (r *runner) runSession(ctx context.Context, timeout time.Duration) error {
	member, revision, err := r.pinMember(ctx)
	if err != nil {
		return err
	}

	work, ctx := errgroup.WithContext(ctx)
	s := &session{
		r:              r,
		member:         member,
		ctx:            ctx,
		startRevision:  revision,
		historyChecked: make(chan struct{}),
		queue:          newEventQueue(r.tenant.Memory),
		activity:       make(chan struct{}, 1),
	}
	defer s.queue.close()

	// start runs loop in a goroutine, under the node's guard against panics. name describes the
	// loop in reports.
	start := func(name string, loop func(context.Context) error) {
		work.Go(func() error {
			return r.m.node.Guard().RunWithBackoff(r.id, name, func() error { return loop(ctx) })
		})
	}
	start("receiving revisions", s.receive)
	start(replaying, s.replay)
	start("probing the source", func(ctx context.Context) error {
		return s.probeLoop(ctx, timeout)
	})
	start("polling the source", s.publishAndPoll)
	return work.Wait()
}

// publishAndPoll waits until the source's history is checked, and then stores the session in
// runner.verified, where awaitSession finds it. After that it runs mirrorLoop, which polls the
// source for what a watch does not show: leases, users and compactions.
func (s *session) publishAndPoll(ctx context.Context) error {
	select {
	case <-s.historyChecked:
	case <-ctx.Done():
		return ctx.Err()
	}

	// Restored is a mark in the link's replicated state. An earlier session has set it if it found
	// that the source contradicts the copy. Although this session's check has passed, clear the
	// mark only after the copy has replayed the source up to s.startRevision. Nothing less proves
	// that the source has the copy's history again.
	if leaderStateOf(s.r.link()).Restored != "" {
		if err := s.r.m.node.AwaitRevision(ctx, s.r.id, s.startRevision); err != nil {
			return err
		}
		if err := s.r.recordRestored(ctx, ""); err != nil {
			return err
		}
	}

	// The runner keeps the last problem of each of its activities, for status. Clear the problems
	// of the activities that have now succeeded.
	s.r.setProblem(connecting, nil)
	s.r.setProblem(copyingSnapshot, nil)
	if s.r.revision() >= s.startRevision {
		s.r.setProblem(replaying, nil)
	}

	s.r.verified.Store(s)
	if _, err := s.r.probe(ctx, s.member); err != nil {
		return err
	}
	return s.mirrorLoop(ctx)
}

// probeLoop reads the member's revision periodically, and more often while events arrive. It
// returns an error if the member hangs or has lost its quorum. It also returns one if the member
// has revisions that the watch has not delivered, and the watch stays silent for longer than
// timeout.
func (s *session) probeLoop(ctx context.Context, timeout time.Duration) error {
	idle := time.NewTimer(idleProbeInterval)
	defer idle.Stop()
	member := s.member.WithTimeout(probeTimeout)
	// silence is how long the watch has seemed to be stuck.
	var silence time.Duration
	for {
		began := time.Now()
		idle.Reset(untilNext(idleProbeInterval))
		select {
		case <-idle.C:
		case <-s.activity:
			_ = syncutil.Sleep(ctx, untilNext(busyProbeInterval))
		case <-ctx.Done():
			return ctx.Err()
		}

		before := s.responses.Load()
		revision, err := s.r.probe(ctx, member)
		after := s.responses.Load()
		// End the session if the probe fails. But if it only got no answer while the watch was
		// delivering, the member is merely slow at reads, and still worth following.
		onlySlow := after != before && source.KindOf(err) == source.Unreachable
		if err != nil && !onlySlow {
			return err
		}

		if watch := s.watch.Load(); watch == nil || watch.Advanced() || !s.awaitsEvents(revision) {
			silence = 0
			continue
		}
		// If the probe had to wait behind other bytes, so had the watch. That time does not count.
		silence += min(time.Since(began), idleProbeInterval)
		if silence > timeout {
			return errSilentWatch
		}
	}
}

// awaitsEvents reports whether the watch is being read, and has yet to deliver the given revision
// of the source. Only then does its silence mean that it is stuck.
func (s *session) awaitsEvents(revision int64) bool {
	return s.listening.Load() && revision > s.deliveredThrough.Load()
}

// probe reads the source's revision linearizably at member, and records it for measuring the lag.
// It fails if that revision is below the one that the copy had before the call, which means that
// the source has gone back to an earlier state.
func (r *runner) probe(ctx context.Context, member *source.Client) (int64, error) {
	asked, applied := time.Now(), r.revision()
	revision, err := member.Revision(ctx)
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

// awaitSession waits until there is a verified session, and returns it. It fails immediately if the
// link is not in a state in which it replays the source, or has a problem that prevents a session.
func (r *runner) awaitSession(ctx context.Context) (*session, error) {
	delays := backoff.New(time.Millisecond, minReconnect)
	for {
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
		if err := syncutil.Sleep(ctx, delays.Next()); err != nil {
			return nil, r.withProblem(fmt.Errorf("wait for a connection to the source: %w", err))
		}
	}
}

// withMember calls do with the member of a verified session. If the member fails, it calls do again
// in the next session.
func (r *runner) withMember(ctx context.Context, do func(context.Context, *source.Client) error) (err error) {
	// Allow one try for each of the source's addresses, and two to spare.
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
