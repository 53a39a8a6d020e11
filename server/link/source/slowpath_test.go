package source_test

import (
	"context"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"flotilla/server/link/source"
)

// slowRate is 320 kbit/s.
const slowRate = 40_000

func eventOf(size int) *pb.WatchResponse {
	return &pb.WatchResponse{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: make([]byte, size)}}}}
}

// watchOf opens a watch, for which f sends so many events of a size, one each interval.
func watchOf(t *testing.T, f *fake, c *source.Client, events, size int, interval time.Duration) *source.Watch {
	f.on("Watch", func(s grpc.ServerStream) error {
		_ = s.SendMsg(&pb.WatchResponse{Created: true})
		for i := 0; i < events && pause(s.Context(), interval); i++ {
			_ = s.SendMsg(eventOf(size))
		}
		return hang(s)
	})
	w, err := c.Watch(t.Context(), 1)
	check(t, err)
	t.Cleanup(w.Close)
	return w
}

// pause sleeps, and reports whether ctx still lasts.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func drain(w *source.Watch) {
	for errOf(w.Next()) == nil {
	}
}

// keepProbing ends after a minute, so that a request which it keeps alive fails its test.
func keepProbing(ctx context.Context, c *source.Client, interval time.Duration) {
	for began := time.Now(); time.Since(began) < time.Minute && pause(ctx, interval); {
		_, _ = c.Revision(ctx)
	}
}

func TestLargeAnswerCrossesASlowPathWhileSmallOnesOvertakeIt(t *testing.T) {
	simulated(t, "leases", func(t *testing.T) {
		fakes, c := fakeSource(t, 1, source.Config{})
		fakes[0].limit(slowRate)
		// The client skips the padding, which is a field that the answer does not have.
		fakes[0].on("LeaseLeases", answer(eventOf(2_000_000)))
		go keepProbing(t.Context(), c, time.Second)
		_, _, err := c.Leases(t.Context())
		check(t, err)
	})
}

func TestBusyConnectionDoesNotKeepAHungRequest(t *testing.T) {
	for name, test := range map[string]struct {
		eventBytes int
		probes     bool
		deadline   time.Duration
		within     time.Duration
	}{
		"few bytes pass":            {eventBytes: 10, within: 5 * time.Second},
		"later requests overtake":   {eventBytes: 10_000, probes: true, within: 10 * time.Second},
		"more than a window passes": {eventBytes: 500_000, within: 20 * time.Second},
		"the caller has a deadline": {eventBytes: 10_000, deadline: time.Hour, within: 5 * time.Second},
	} {
		simulated(t, name, func(t *testing.T) {
			fakes, c := fakeSource(t, 1, source.Config{})
			fakes[0].on("Status", hang)
			go drain(watchOf(t, fakes[0], c, 60, test.eventBytes, 900*time.Millisecond))
			if test.probes {
				go keepProbing(t.Context(), c, 700*time.Millisecond)
			}
			ctx, began := t.Context(), time.Now()
			if test.deadline > 0 {
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, test.deadline)
				defer cancel()
			}
			_, _, err := c.DatabaseSize(ctx)
			wantError(t, err, source.Unreachable, "no answer in time")
			if took := time.Since(began); took > test.within {
				t.Errorf("the request ended after %v", took)
			}
		})
	}
}

func TestWatchAdvancesOnlyByItsOwnBytes(t *testing.T) {
	for name, events := range map[string]int{"stuck": 0, "slow": 1} {
		simulated(t, name, func(t *testing.T) {
			fakes, c := fakeSource(t, 1, source.Config{})
			fakes[0].limit(slowRate)
			w := watchOf(t, fakes[0], c, events, 1_000_000, 0)
			go drain(w)
			for range 10 {
				go keepProbing(t.Context(), c, 200*time.Millisecond)
			}
			for i := range 5 {
				time.Sleep(2 * time.Second)
				if got := w.Advanced(); got != (events > 0) {
					t.Fatalf("in round %d, Advanced is %t", i, got)
				}
			}
		})
	}
}

func TestStalledConnectionIsReplacedAndEndsOnlyItsWatch(t *testing.T) {
	simulated(t, "stall", func(t *testing.T) {
		fakes, c := fakeSource(t, 1, source.Config{})
		w := watchOf(t, fakes[0], c, 0, 0, 0)
		fakes[0].stall()
		began := time.Now()
		written := make(chan source.Result, 1)
		go func() { written <- put(t.Context(), c, "k", 1) }()
		wantError(t, errOf(c.Revision(t.Context())), source.Unreachable, "no answer in time")
		check(t, errOf(c.Revision(t.Context())))
		wantError(t, errOf(w.Next()), source.Unreachable, "no answer in time")
		if took := time.Since(began); took > 5*time.Second || len(written) > 0 {
			t.Errorf("after %v, %d writes have ended", took, len(written))
		}
		if r := <-written; r.Outcome != source.Unknown || fakes[0].count("Put") > 0 {
			t.Errorf("the write was repeated, or may be: %+v", r)
		}
	})
}
