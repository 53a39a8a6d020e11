package library_test

import (
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/noderig"
)

const (
	longRoundTrip = 80 * time.Millisecond
	farGroups     = 5
)

// farApart runs f with three nodes that are longRoundTrip apart. The roles are those in group 1.
// Each of prepare is called before the nodes open.
func farApart(
	t *testing.T,
	f func(t *testing.T, c *testCluster, leader, follower *flotilla.Host),
	prepare ...func(*testCluster),
) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.Net = noderig.Simulate(t, longRoundTrip/2)
		c.change = func(cfg *flotilla.Config) {
			cfg.ElectionTimeout = time.Second
			cfg.Groups = farGroups
		}
		for _, do := range prepare {
			do(c)
		}
		c.openAll()
		sleepFor(t, 20*time.Second) // until the leaderships are spread
		leader, err := c.hosts[1].Group(1).WaitLeader(t.Context())
		check(t, err)
		f(t, c, c.hosts[leader], c.hosts[leader%3+1])
	})
}

// roundTripsOf returns how long do takes, in whole round trips.
func roundTripsOf(do func()) int {
	began := time.Now()
	do()
	return int(math.Round(float64(time.Since(began)) / float64(longRoundTrip)))
}

func TestWriteAtAFollowerTakesOneRoundTrip(t *testing.T) {
	farApart(t, func(t *testing.T, _ *testCluster, _, follower *flotilla.Host) {
		for want := uint64(1); want <= 20; want++ {
			var got uint64
			if trips := roundTripsOf(func() { got = add(t, follower, 1, 1) }); trips != 1 || got != want {
				t.Fatalf("write %d took %d round trips, and gave the sum %d", want, trips, got)
			}
		}
	})
}

// When the follower answers, its acknowledgement has just left for the leader. Here it never
// arrives, and the other follower does not get the entry at first. So the leader has not committed
// the write when the reads begin.
func TestReadsSeeAWriteThatOnlyAFollowerHasCommitted(t *testing.T) {
	for _, place := range []string{"leader", "other follower"} {
		t.Run(place, func(t *testing.T) {
			farApart(t, func(t *testing.T, c *testCluster, leader, follower *flotilla.Host) {
				other := c.hosts[6-leader.NodeID()-follower.NodeID()]
				reader := map[string]*flotilla.Host{"leader": leader, "other follower": other}[place]
				add(t, follower, 1, 1)
				sleepFor(t, longRoundTrip)

				// Heartbeats are small, so the other follower can still confirm reads.
				const smallDatagram = 500
				sentBy := time.Now().Add(longRoundTrip / 4)
				c.Net.Disturb(func(from, to string, datagram []byte) bool {
					isAcknowledgement := from == follower.Addr() && time.Now().After(sentBy)
					return isAcknowledgement || (to == other.Addr() && len(datagram) > smallDatagram)
				})
				two := strings.Repeat("0", smallDatagram) + "2"
				result, err := follower.Group(1).Propose(t.Context(), []byte(two))
				check(t, err)
				if commit := replicaOf(t, leader).Commit; commit >= result.Index {
					t.Fatalf("the leader has committed %d, and the write is at %d", commit, result.Index)
				}

				heal := time.AfterFunc(3*longRoundTrip, c.Net.Heal)
				defer heal.Stop()
				if got := sum(t, reader, 1); got != 3 {
					t.Errorf("the read gives %d after the sum 3 was acknowledged", got)
				}
				c.Net.Heal()
			})
		})
	}
}

func replicaOf(t *testing.T, h *flotilla.Host) flotilla.GroupStatus {
	status, ok := h.Replica(1)
	if !ok {
		t.Fatalf("node %d has no replica", h.NodeID())
	}
	return status
}

// A node of 0.10 would take an offered read index for a commit index.
func TestFollowerWaitsForTheLeaderBelowLevel11(t *testing.T) {
	farApart(t, func(t *testing.T, _ *testCluster, _, follower *flotilla.Host) {
		if trips := roundTripsOf(func() { add(t, follower, 1, 1) }); trips != 2 {
			t.Errorf("a write took %d round trips", trips)
		}
		if early := follower.Stats().Engine.EarlyAnswers; early != 0 {
			t.Errorf("%d writes were answered early", early)
		}
	}, func(c *testCluster) { c.runAs(level.Version10, 1) })
}

// delayedCounter is a counter that takes some time for each command.
type delayedCounter struct {
	counter
	delay *atomic.Int64
}

func (c *delayedCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	time.Sleep(time.Duration(c.delay.Load() * int64(len(batch))))
	return c.counter.Apply(batch)
}

// A client that waits only for its follower must not leave the leader's machine ever further
// behind, since the leader's own clients wait for that machine.
func TestSlowLeaderStillPacesAFollowersClient(t *testing.T) {
	var delays [4]atomic.Int64
	farApart(t, func(t *testing.T, _ *testCluster, leader, follower *flotilla.Host) {
		delays[leader.NodeID()].Store(int64(3 * longRoundTrip / 2))
		for range 100 {
			add(t, follower, 1, 1)
			if here, there := replicaOf(t, follower).Applied, replicaOf(t, leader).Applied; here > there+12 {
				t.Fatalf("the follower has applied %d, and the leader %d", here, there)
			}
		}
	}, func(c *testCluster) {
		change := c.change
		c.change = func(cfg *flotilla.Config) {
			change(cfg)
			delay := &delays[cfg.NodeID]
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &delayedCounter{delay: delay} }
		}
	})
}
