//go:build integration

package library_test

import (
	"bytes"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
)

// slowestOfMany makes 400 calls within half a round trip, and returns the round trips of the
// slowest.
func slowestOfMany(t *testing.T, call func() error) float64 {
	var clients sync.WaitGroup
	took := make([]time.Duration, 400)
	for i := range took {
		clients.Go(func() {
			began := time.Now()
			if err := call(); err != nil {
				t.Error(err)
			}
			took[i] = time.Since(began)
		})
		time.Sleep(100 * time.Microsecond)
	}
	clients.Wait()
	// The last reads find no later one that would start their round, so leave them out.
	return float64(slices.Max(took[:380])) / float64(longRoundTrip)
}

func TestManyClientsWaitNoMoreRoundTripsThanOne(t *testing.T) {
	farApart(t, func(t *testing.T, _ *testCluster, leader, follower *flotilla.Host) {
		write := func(h *flotilla.Host) error {
			_, err := h.Group(1).Propose(t.Context(), []byte("1"))
			return err
		}
		read := func(h *flotilla.Host) error {
			_, err := h.Group(1).Query(t.Context(), nil)
			return err
		}
		for _, load := range []struct {
			name       string
			call       func() error
			roundTrips float64
		}{
			{"write at the leader", func() error { return write(leader) }, 1},
			{"write at a follower", func() error { return write(follower) }, 1},
			{"read at the leader", func() error { return read(leader) }, 1},
			{"read at a follower", func() error { return read(follower) }, 1},
		} {
			for range 2 { // the congestion window grows, and the group measures its rounds
				slowestOfMany(t, load.call)
			}
			if got := slowestOfMany(t, load.call); got > load.roundTrips+0.2 {
				t.Errorf("a %s took %.2f round trips, want %v", load.name, got, load.roundTrips)
			}
		}
	})
}

func TestNodeThatCatchesUpGetsEachEntryOnce(t *testing.T) {
	farApart(t, func(t *testing.T, c *testCluster, leader, follower *flotilla.Host) {
		c.close(follower.NodeID())
		const size = 250_000
		one := append(bytes.Repeat([]byte("0"), size-1), '1')
		commands := 0
		write := func(times int) {
			for range times {
				var proposals []*flotilla.Proposal
				for group := range flotilla.GroupID(farGroups) {
					proposals = append(proposals, leader.Group(group+1).ProposeAsync(t.Context(), one))
				}
				for _, proposal := range proposals {
					_, err := proposal.Result()
					check(t, err)
					commands++
				}
			}
		}
		for group := range flotilla.GroupID(farGroups) {
			check(t, leader.Group(group+1).TransferLeader(t.Context(), leader.NodeID()))
		}

		// The backlog almost fills the leader's queue. So later commands find no room, while
		// earlier ones of their groups are still under way.
		write(6)
		c.Net.Limit(leader.Addr(), 6_000_000)
		returned := c.open(follower.NodeID())
		write(6)
		sleepFor(t, 20*time.Second) // copies would arrive after the node has caught up

		var applied uint64
		for group := range flotilla.GroupID(farGroups) {
			applied += sum(t, returned, group+1)
		}
		if applied != uint64(commands) {
			t.Fatalf("the node has %d of %d commands", applied, commands)
		}
		if leader.Stats().Transport.Append.Dropped == 0 {
			t.Error("the queue was never full")
		}
		// If the node becomes a leader meanwhile, it gets that group's commands as forwards.
		lanes := returned.Stats().Transport
		ratio := float64(lanes.Append.ReceivedBytes+lanes.Forward.ReceivedBytes) / float64(commands*size)
		if ratio < 1 || ratio > 1.01 {
			t.Errorf("the node got %.2f times what it lacked", ratio)
		}
	})
}
