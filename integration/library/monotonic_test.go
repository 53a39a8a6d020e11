//go:build integration

package library_test

import (
	"context"
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"flotilla"
)

func serializableSum(ctx context.Context, g *flotilla.Group) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	answer, err := g.QuerySerializable(ctx, nil)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(answer), nil
}

func TestMonotonicHandleNeverGoesBack(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 3 }
		c.openAll()
		sleepFor(t, 5*time.Second)
		ctx, placed := t.Context(), c.hosts[1].View().Groups[1]
		leader, err := c.hosts[1].Group(1).WaitLeader(ctx)
		check(t, err)
		followers := slices.DeleteFunc(slices.Clone(placed.Voters), func(id flotilla.NodeID) bool {
			return id == leader
		})
		// a transfer needs the leader of group 0
		if first, _ := c.hosts[1].Group(0).WaitLeader(ctx); first == followers[0] {
			slices.Reverse(followers)
		}

		lagging, away := followers[0], 1+2+3+4-leader-followers[0]-followers[1]
		add(t, c.hosts[leader], 1, 1)
		sleepFor(t, time.Second)

		// The follower's own replica gets the command only after the command's outcome.
		c.Cut(lagging, leader)
		add(t, c.hosts[leader], 1, 1)
		c.Net.Heal()
		here := c.hosts[lagging].Group(1).Monotonic()
		_, err = here.Propose(ctx, []byte("1"))
		check(t, err)
		if got, err := serializableSum(ctx, here); got != 3 {
			t.Errorf("the follower reads %d, %v after its own command", got, err)
		}

		// A node without a replica sees a new term, and then reaches only a voter that has
		// missed it.
		c.Cut(lagging, leader)
		c.Net.Cut(c.Addrs[lagging], c.Addrs[followers[1]])
		check(t, c.hosts[leader].Group(1).TransferLeader(ctx, followers[1]))
		add(t, c.hosts[followers[1]], 1, 1)
		informed := c.hosts[away].Group(1).Monotonic()
		fresh := c.hosts[away].Group(1).Monotonic()
		sleepFor(t, 2*time.Second)
		got, err := serializableSum(ctx, informed)
		if got != 4 || informed.Term() != c.hosts[followers[1]].Group(1).Term() {
			t.Fatalf("the node without a replica reads %d, %v in term %d", got, err, informed.Term())
		}

		c.close(leader)
		c.close(followers[1])
		if got, err := serializableSum(ctx, informed); err == nil {
			t.Errorf("the handle has seen 4, and now reads %d", got)
		}
		if got, err := serializableSum(ctx, fresh); got != 3 || fresh.Term() == 0 || fresh.Term() >= informed.Term() {
			t.Errorf("a new handle reads %d, %v in term %d; want 3 in a term below %d",
				got, err, fresh.Term(), informed.Term())
		}
	})
}

// All voters crash, and the former leader comes back alone. Its stored commit index lags, so it
// cannot apply the last command that it has shown. The reads use no handle from Monotonic, whose
// memory would hide the fault.
func TestReadDoesNotGoBackWhileTheReplicaReplays(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Groups, cfg.Replication = 1, 3 }
		c.openAll()
		ctx := t.Context()
		voters := c.hosts[1].View().Groups[1].Voters
		away := 1 + 2 + 3 + 4 - voters[0] - voters[1] - voters[2]
		add(t, c.hosts[voters[0]], 1, 1)
		leader, err := c.hosts[voters[0]].Group(1).WaitLeader(ctx)
		check(t, err)
		shown := add(t, c.hosts[leader], 1, 1)
		for _, id := range voters {
			c.Kill(id)
		}

		c.open(leader)
		sleepFor(t, 3*time.Second) // of fake time, until the two nodes are connected
		stale, err := c.hosts[leader].Group(1).QueryStale(ctx, nil)
		check(t, err)
		if binary.BigEndian.Uint64(stale) == shown {
			t.Fatal("the replica has nothing left to replay")
		}
		// The node without a replica passes its read on to the replica that replays.
		for _, id := range []flotilla.NodeID{leader, away} {
			if got, err := serializableSum(ctx, c.hosts[id].Group(1)); err == nil && got != shown {
				t.Errorf("node %d has shown %d, and node %d now reads %d", leader, shown, id, got)
			}
		}

		for _, id := range voters {
			if id != leader {
				c.open(id)
			}
		}
		eventually(t, "the replica shows its last state again", func() bool {
			got, _ := serializableSum(ctx, c.hosts[leader].Group(1))
			return got == shown
		})
	})
}
