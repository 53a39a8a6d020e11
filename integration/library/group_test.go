//go:build integration

package library_test

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/testenv"
)

// TestNonMembersForward: in a cluster larger than the replication factor every node takes proposals
// and linearizable reads for every group, by asking a member and following the leader it
// names once.
func TestNonMembersForward(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.openAll()
		want := map[flotilla.GroupID]uint64{}
		for id := range c.hosts {
			for group := flotilla.GroupID(1); group <= 2; group++ {
				want[group]++
				add(t, c.hosts[id], group, 1)
			}
		}

		for id, h := range c.hosts {
			for group := flotilla.GroupID(1); group <= 2; group++ {
				if got := sum(t, h, group); got != want[group] {
					t.Fatalf("node %d reads %d in group %d, want %d", id, got, group, want[group])
				}
			}
			for group := flotilla.GroupID(1); group <= 2; group++ {
				// as wanted: one that moves has more for a while
				if g, _ := h.View().FindGroup(group); len(g.Voters) != 3 {
					t.Fatalf("group %d is wanted on %v, want three of five nodes", group, g.Voters)
				}
			}
		}

		_, err := c.hosts[1].Group(77).Propose(t.Context(), []byte("1"))
		if flotilla.CodeOf(err) != flotilla.CodeUnknownGroup {
			t.Fatalf("propose to a group that does not exist: %v, want CodeUnknownGroup", err)
		}
	})
}

// TestSixthNodeFollowsGroupZero: nodes beyond the fifth get topology and epoch as learners of
// group 0.
func TestSixthNodeFollowsGroupZero(t *testing.T) {
	simulated(t, 7, func(t *testing.T, c *testCluster) {
		c.openAll()
		eventually(t, "node 7 knows that all are up", func() bool {
			s := c.hosts[7].Status()
			for _, n := range s.Nodes {
				if n.State != "up" {
					return false
				}
			}
			return s.Epoch == c.hosts[1].Epoch()
		})
		g := c.hosts[1].Status().Groups[0]
		if len(g.Voters) != 5 || len(g.Learners) != 2 {
			t.Fatalf("group 0 has voters %v and learners %v, want five and two", g.Voters, g.Learners)
		}
		c.makeMetaLeader(2, 1, 7) // learners apply what the new leader says
	})
}

// TestMinorityRefusesReads: a node that has lost its majority refuses linearizable reads with a
// typed error long before their deadline, and says that it knows no leader of any group; stale
// reads go on.
func TestMinorityRefusesReads(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 7)
		c.close(2)
		c.close(3)
		alone := time.Now()
		// election timeouts are 500 ms
		for _, longest := range []time.Duration{3 * time.Second, 200 * time.Millisecond} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			began := time.Now()
			_, err := c.hosts[1].Group(1).Query(ctx, nil)
			cancel()
			if took := time.Since(began); flotilla.CodeOf(err) != flotilla.CodeNoLeader || took > longest {
				t.Errorf("after %v: %v", took, err)
			}
		}

		// it may lead some itself, for an election timeout
		eventually(t, "the node knows no leader of any group", func() bool {
			return !slices.ContainsFunc(c.hosts[1].Replicas(), func(g flotilla.GroupStatus) bool {
				return g.Leader != 0
			})
		})
		if took := time.Since(alone); took > 5*time.Second {
			t.Errorf("it took %v until it knew that it leads nothing", took)
		}
		if _, err := c.hosts[1].Group(1).QueryStale(t.Context(), nil); err != nil {
			t.Errorf("stale: %v", err)
		}
	})
}

// blockedCounter is a counter that applies nothing until it is released.
type blockedCounter struct {
	counter
	gate chan struct{}
}

func (h *blockedCounter) Apply(batch []flotilla.Command) ([][]byte, error) {
	<-h.gate
	return h.counter.Apply(batch)
}

// A replica that was made just now and has not caught up keeps nobody from reading: another member
// answers.
func TestReadsWhileANewReplicaCatchesUp(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		gate := make(chan struct{})
		c.change = func(cfg *flotilla.Config) {
			if cfg.NodeID == 4 {
				cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &blockedCounter{gate: gate} }
			}
		}
		c.openAll()
		if g, _ := c.view(4).FindGroup(1); g.Members.Contains(4) {
			t.Fatalf("node 4 has a replica: %v", g.Members)
		}

		want := add(t, c.hosts[1], 1, 7)
		check(t, c.hosts[1].Admin().PlaceGroup(t.Context(), 1, []flotilla.NodeID{1, 2, 4}, nil, 0))
		eventually(t, "node 4 has a replica", func() bool {
			for _, r := range c.hosts[4].Replicas() {
				if r.ID == 1 {
					return true
				}
			}
			return false
		})
		ctx := testenv.Context(t, 10*time.Second)
		answer, err := c.hosts[4].Group(1).Query(ctx, nil)
		if err != nil || binary.BigEndian.Uint64(answer) != want {
			t.Errorf("the group answers %v, %v", answer, err)
		}

		close(gate)
		eventually(t, "node 4 votes", func() bool {
			g, _ := c.view(4).FindGroup(1)
			return g.Members.IsVoter(4)
		})
		if got := sum(t, c.hosts[4], 1); got != want {
			t.Errorf("then the sum is %d, want %d", got, want)
		}
	})
}

// failingCounter is a counter that fails on every command.
type failingCounter struct{ counter }

func (*failingCounter) Apply([]flotilla.Command) ([][]byte, error) { return nil, errors.New("broken") }

// TestReplicaOutOfService: a node whose own replica is out of service has the other members answer,
// as one that has no replica does.
func TestReplicaOutOfService(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			if cfg.NodeID == 1 {
				cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &failingCounter{} }
			}
		}
		c.openAll()
		_, _ = propose(c.hosts[1], 1, "5") // the outcome depends on the leader
		eventually(t, "the replica on node 1 is out of service", func() bool {
			s, here := c.replica(1, 1)
			return here && s.Err != nil
		})
		want := add(t, c.hosts[2], 1, 7) // somebody leads

		g := c.hosts[1].Group(1)
		if answer, err := g.Query(t.Context(), nil); err != nil || binary.BigEndian.Uint64(answer) != want {
			t.Errorf("a read: %v, %v, want %d", answer, err, want)
		}

		answer, err := g.QueryStale(t.Context(), nil)
		if err != nil || binary.BigEndian.Uint64(answer) != want {
			t.Errorf("a stale read: %v, %v, want %d", answer, err, want)
		}

		r, err := g.Propose(t.Context(), []byte("3"))
		if err != nil || binary.BigEndian.Uint64(r.Value) != want+3 {
			t.Errorf("a command: %v, %v, want %d", r.Value, err, want+3)
		}
	})
}

// Administrators ask any node: one without a replica of the group passes the transfer on to those
// that have one.
func TestTransferFromANodeWithoutAReplica(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.openAll()
		for id := range c.hosts {
			c.awaitReady(id)
		}

		g, _ := c.view(4).FindGroup(1)
		if g.Members.Contains(4) {
			t.Fatalf("node 4 has a replica: %v", g.Members)
		}

		ctx := testenv.Context(t, time.Minute)
		for _, to := range []flotilla.NodeID{3, 1, 2, 2} {
			eventually(t, "the leader hands over", func() bool {
				err := c.hosts[4].Admin().TransferLeader(ctx, 1, to)
				if err != nil && flotilla.CodeOf(err) == flotilla.CodeUnknownGroup {
					t.Fatal(err)
				}
				return err == nil
			})
			eventually(t, "it leads", func() bool { return c.hosts[to].Status().Groups[1].Leader == to })
		}
	})
}

// A command that the catalog cannot decode never enters the log of group 0, where it would take the
// metadata group out of service on every node.
func TestMetadataGroupRefusesMalformedCommands(t *testing.T) {
	simulated(t, 3, testMetadataGroupRefusesMalformedCommands)
}

func testMetadataGroupRefusesMalformedCommands(t *testing.T, c *testCluster) {
	c.openAll()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for id, host := range c.hosts {
		_, err := host.Group(0).Propose(ctx, []byte("nonsense"))
		if flotilla.CodeOf(err) != flotilla.CodeBadRequest {
			t.Errorf("node %d: group 0 answered nonsense with %v, want CodeBadRequest", id, err)
		} else if !strings.Contains(err.Error(), "group 0 is the cluster's own") {
			t.Errorf("node %d: %v; it does not say whose group 0 is", id, err)
		}
		if q := host.Stats().Engine.Quarantined; q != 0 {
			t.Errorf("node %d: %d groups quarantined", id, q)
		}
	}
}
