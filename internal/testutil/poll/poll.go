// Package poll is the one way in which tests wait for a condition that nothing signals. It works on
// real time and on the fake time of testing/synctest, and any package's tests can import it.
//
//	poll.Every(100*time.Millisecond).For(time.Minute).Until(t, "node 2 leads", leads)
//
// A package whose tests share a schedule gives it a name:
//
//	var eventually = poll.Every(5 * time.Millisecond).For(20 * time.Second).Until
package poll

import (
	"context"
	"testing"
	"time"

	"flotilla/internal/util/syncutil"
)

// Schedule says how often to check a condition, and for how long. The first check is immediate.
type Schedule struct {
	interval time.Duration
	// timeout is 0 if only a context ends the wait.
	timeout time.Duration
	// See Backoff.
	share   float64
	longest time.Duration
}

// Every returns a schedule that sleeps for interval between checks, and has no timeout.
func Every(interval time.Duration) Schedule { return Schedule{interval: interval} }

// For returns s with a timeout. A timeout that is not positive has already passed.
func (s Schedule) For(timeout time.Duration) Schedule {
	s.timeout = max(timeout, time.Nanosecond)
	return s
}

// Backoff returns s with a sleep that grows to a share of the time waited so far, up to longest.
// It is for checks that are expensive enough to slow down what they wait for.
func (s Schedule) Backoff(share float64, longest time.Duration) Schedule {
	s.share, s.longest = share, longest
	return s
}

// Wait calls done until it returns true, and reports whether it did. It gives up when ctx ends, or
// when a check ends after the timeout. So a condition that is met exactly at the timeout counts.
func (s Schedule) Wait(ctx context.Context, done func() bool) bool {
	began := time.Now()
	for !done() {
		waited := time.Since(began)
		if s.timeout > 0 && waited > s.timeout {
			return false
		}
		pause := max(s.interval, min(time.Duration(s.share*float64(waited)), s.longest))
		if syncutil.Sleep(ctx, pause) != nil || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// Retry calls try until it succeeds, and returns its last error if it never does. The timeout also
// ends the context that try gets.
func (s Schedule) Retry(ctx context.Context, try func(context.Context) error) (err error) {
	if s.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, s.timeout)
		defer cancel()
	}
	s.Wait(ctx, func() bool {
		err = try(ctx)
		return err == nil
	})
	return err
}

// Until is like Wait, but ends the test after the timeout. what describes the condition.
func (s Schedule) Until(t testing.TB, what string, done func() bool) {
	t.Helper()
	// The test's own context has ended by the time that its cleanups run, and they may wait too.
	if !s.Wait(context.Background(), done) {
		t.Fatalf("not within %v: %s", s.timeout, what)
	}
}

// Must calls try until it succeeds. After the timeout, it ends the test with the last error.
func (s Schedule) Must(t testing.TB, try func() error) {
	t.Helper()
	var err error
	succeeds := func() bool {
		err = try()
		return err == nil
	}
	if !s.Wait(context.Background(), succeeds) {
		t.Fatalf("not within %v: %v", s.timeout, err)
	}
}
