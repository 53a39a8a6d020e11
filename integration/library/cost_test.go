//go:build integration

package library_test

import (
	"runtime"
	"slices"
	"testing"
	"time"

	"flotilla"
)

// settledPair starts c and returns the lasting leader of group 1 and a follower.
func settledPair(t *testing.T, c *testCluster) (leader, follower *flotilla.Host) {
	c.openAll()
	time.Sleep(5 * time.Second)
	id, err := c.hosts[1].Group(1).WaitLeader(t.Context())
	check(t, err)
	add(t, c.hosts[id], 1, 1)
	time.Sleep(10 * time.Millisecond)
	return c.hosts[id], c.hosts[id%3+1]
}

// On fake time only the network takes time, so a latency counts round trips.
func TestRoundTripsAndEntries(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		const roundTrip, times = 2 * time.Millisecond, 9
		leader, follower := settledPair(t, c)
		write := func(h *flotilla.Host) { add(t, h, 1, 1) }
		read := func(h *flotilla.Host) {
			_, err := h.Group(1).Query(t.Context(), nil)
			check(t, err)
		}
		for _, tc := range []struct {
			name    string
			do      func(*flotilla.Host)
			at      *flotilla.Host
			trips   time.Duration
			entries uint64
		}{
			{"write", write, leader, 1, 1},
			{"write at a follower", write, follower, 1, 1},
			{"read", read, leader, 1, 0},
			{"read at a follower", read, follower, 1, 0},
		} {
			before := leader.Stats().Engine.CommitEntries
			var took []time.Duration
			for range times {
				began := time.Now()
				tc.do(tc.at)
				took = append(took, time.Since(began))
			}
			slices.Sort(took)
			entries := leader.Stats().Engine.CommitEntries - before
			if took[times/2].Round(roundTrip/4) != tc.trips*roundTrip || entries != tc.entries*times {
				t.Errorf("%s: took %v and %d entries, want %d round trips and %d entries each",
					tc.name, took, entries, tc.trips, tc.entries)
			}
		}
	})
}

// The callers at a follower share frames and entries. One processor makes the counts independent of
// the machine's load.
func TestForwardedProposalsTravelInBatches(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		const callers, each = 128, 20
		leader, follower := settledPair(t, c)
		counts := func() []uint64 {
			return []uint64{
				follower.Stats().Transport.Forward.SentFrames,
				leader.Stats().Transport.Forward.SentFrames,
				leader.Stats().Engine.CommitEntries,
			}
		}
		before, failed := counts(), make(chan error, callers)
		for range callers {
			go func() {
				var err error
				for n := 0; n < each && err == nil; n++ {
					_, err = follower.Group(1).Propose(t.Context(), []byte("1"))
				}
				failed <- err
			}()
		}

		for range callers {
			check(t, <-failed)
		}
		for i, what := range []string{"frames of requests", "frames of replies", "entries"} {
			n := counts()[i] - before[i]
			t.Logf("%d %s", n, what)
			if n > callers*each/4 {
				t.Errorf("%d %s for %d commands, want one for 4 at most", n, what, callers*each)
			}
		}
	})
}
