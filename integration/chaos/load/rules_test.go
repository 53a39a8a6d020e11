package load

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/integration/chaos/judge"
	"flotilla/internal/testutil/history"
)

func TestOutcomeOf(t *testing.T) {
	native := func(class protocol.Class) error { return &client.Error{Problem: protocol.Problem{Class: class}} }
	for want, errs := range map[history.Outcome][]error{
		history.OK: {nil},
		history.Refused: {
			rpctypes.ErrGRPCNoLeader,
			rpctypes.ErrNoLeader,
			rpctypes.ErrGRPCRequestTooManyRequests,
			rpctypes.ErrTooManyRequests,
			native(protocol.ClassUnavailable),
			fmt.Errorf("%w: down", errNotSent),
		},
		history.Unknown: {
			rpctypes.ErrTimeout,
			rpctypes.ErrLeaderChanged,
			rpctypes.ErrNoSpace,
			context.DeadlineExceeded,
			errors.New("anything"),
			status.Error(codes.Unavailable, "connection reset"),
			native(protocol.ClassOutcomeUnknown),
		},
	} {
		for _, err := range errs {
			if got := outcomeOf(err, true); got != want {
				t.Errorf("a write that ends with %v is %v, want %v", err, got, want)
			}
		}
	}
}

func TestFastClockCountsOnlyWhileItRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Load
		before, end := time.Now(), l.FastClock(2)
		time.Sleep(time.Second)
		during := l.clocks.fastestSince(time.Now())
		end()
		time.Sleep(time.Second)
		got := [3]float64{during, l.clocks.fastestSince(before), l.clocks.fastestSince(time.Now())}
		if got != [3]float64{2, 2, 1} {
			t.Errorf("the rates during, across and after a fast clock are %v", got)
		}
	})
}

// outageStore answers after a delay. Node 1 never answers, and the others lose the writes that they
// get during an outage.
type outageStore struct {
	store
	from, until time.Time
	delay       time.Duration
	load        *Load
}

func (outageStore) key(i int) string { return fmt.Sprint(i) }

func (s outageStore) put(ctx context.Context, n Node, _, _ string) (int64, error) {
	if now := time.Now(); n.ID == 1 || now.After(s.from) && now.Before(s.until) {
		<-ctx.Done()
		return 0, ctx.Err()
	}
	time.Sleep(s.delay)
	return s.load.serial.Add(1), nil
}

func (outageStore) get(context.Context, Node, string) (history.Item, error) {
	return history.Item{}, errNotSent
}

// TestSteadyMeasuresGaps checks that the longest gap is the outage, give or take two write
// intervals, also if every answer is slow.
func TestSteadyMeasuresGaps(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, 300 * time.Millisecond} {
		for outage := time.Duration(0); outage < 2*time.Second; outage += 170 * time.Millisecond {
			synctest.Test(t, func(t *testing.T) {
				var seen samples
				l := &Load{board: judge.NewBoard(t.TempDir())}
				l.cfg = Config{Sample: seen.add, Nodes: func() []Node { return []Node{{ID: 1}, {ID: 2}, {ID: 3}} }}
				l.ctx, l.mu.outcomes = t.Context(), map[string][3]int{}
				l.running, l.stop = context.WithTimeout(l.ctx, 4*time.Second)
				defer l.stop()

				from := time.Now().Add(1030 * time.Millisecond)
				l.newSteady(Steady, "g", outageStore{
					from:  from,
					until: from.Add(outage),
					delay: delay,
					load:  l,
				}).start()
				l.tasks.Wait()
				if got := seen.longestGaps()["g"]; got < outage || got > outage+2*steadyInterval {
					t.Errorf("an outage of %v with answers after %v shows as %v", outage, delay, got)
				}
			})
		}
	}
}
