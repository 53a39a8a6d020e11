//go:build integration

package library_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/epoch"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/multiraft"
)

// An embedder iterates over a node's events and over the topology, whose versions only rise, while
// nodes join and groups are created. The end of its context ends both loops.
func TestWatches(t *testing.T) {
	withBootstrapNode(t, func(t *testing.T, c *testCluster) {
		ctx, cancel := context.WithCancel(t.Context())
		versions, moved := make(chan uint64, 1000), make(chan flotilla.GroupID, 1000)
		ended := make(chan struct{}, 2)
		go func() {
			for v := range c.hosts[1].Topology(ctx) {
				versions <- v.Topology.Version
			}
			ended <- struct{}{}
		}()
		events := c.hosts[1].Events(ctx)
		go func() {
			for e, missed := range events {
				if m, ok := e.(multiraft.MembershipChanged); ok {
					moved <- m.Group
				}
				if missed > 0 {
					t.Errorf("%d events were lost before %+v", missed, e)
				}
			}
			ended <- struct{}{}
		}()
		c.join(2, 3)
		eventually(t, "three vote everywhere", func() bool { return c.allSettled(1, 3) })
		id, err := c.hosts[2].Admin().CreateGroup(ctx, "", nil)
		check(t, err)
		add(t, c.hosts[1], id, 1)
		eventually(t, "node 1 has seen it", func() bool {
			_, found := c.view(1).FindGroup(id)
			return found
		})
		last := c.view(1).Topology.Version
		for seen := uint64(0); seen < last; {
			v := <-versions
			if v <= seen {
				t.Fatalf("version %d after %d", v, seen)
			}
			seen = v
		}

		cancel()
		<-ended
		<-ended
		close(moved)
		groups := map[flotilla.GroupID]bool{}
		for g := range moved {
			groups[g] = true
		}
		if len(groups) != 3 { // 0, 1 and 2: the new one was created with its members
			t.Errorf("memberships of %v changed, want three groups", groups)
		}
	})
}

// A node that has observed an epoch but not applied it refuses all administration, and admits no
// node, until it has caught up.
func TestBehindNodeAdministersNothing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		var full atomic.Bool
		c.withCatalogDiskFull(3, &full)
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		full.Store(true) // node 3 applies nothing more of group 0
		c.makeMetaLeader(2, 1)
		admin := c.hosts[3].Admin()
		eventually(t, "node 3 has observed the epoch", func() bool { return c.hosts[3].Administrable() != nil })
		ctx := testenv.Context(t, time.Minute)
		for name, do := range map[string]func() error{
			"add":     func() error { return admin.AddNode(ctx, 9, "a:1") },
			"remove":  func() error { return admin.RemoveNode(ctx, 1, flotilla.Force) },
			"drain":   func() error { return admin.DrainNode(ctx, 1) },
			"undrain": func() error { return admin.UndrainNode(ctx, 1) },
			"move":    func() error { return admin.MoveNode(ctx, 1, "a:1") },
			"create": func() error {
				_, err := admin.CreateGroup(ctx, "", nil)
				return err
			},
			"delete":   func() error { return admin.DeleteGroup(ctx, 2) },
			"place":    func() error { return admin.PlaceGroup(ctx, 1, []flotilla.NodeID{1}, nil, 0) },
			"transfer": func() error { return admin.TransferLeader(ctx, 1, 3) },
		} {
			var behind *epoch.BehindError
			err := do()
			if !errors.As(err, &behind) || !strings.Contains(err.Error(), fmt.Sprint(c.hosts[2].Epoch())) {
				t.Errorf("%s: %v", name, err)
			}
		}
		full.Store(false)
		eventually(t, "node 3 administers", func() bool { return admin.DrainNode(ctx, 1) == nil })
	})
}

// The log of a joiner's group 0 begins where it joined. When it leads, a member that was down since
// before that must still catch up: leadership goes to a member whose log goes back further.
func TestMemberFromBeforeAJoinCatchesUp(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			if len(c.Addrs) > 3 {
				cfg.InitialCluster = nil
			}
			if cfg.NodeID == 4 {
				cfg.Join = []string{c.Addrs[1]}
			}
		}
		c.openAll()
		for id := range c.hosts {
			c.awaitReady(id)
		}

		check(t, c.hosts[2].Close(t.Context()))
		delete(c.hosts, 2)
		c.join(4)
		eventually(t, "node 4 votes in group 0", func() bool {
			g, _ := c.view(1).FindGroup(0)
			return g.Members.IsVoter(4)
		})
		ctx := testenv.Context(t, time.Minute)
		eventually(t, "node 4 leads group 0", func() bool { return c.hosts[1].Group(0).TransferLeader(ctx, 4) == nil })
		c.open(2)
		c.awaitReady(2)
	})
}

// groupTerms returns the term of each group at node id.
func (c *testCluster) groupTerms(id flotilla.NodeID) map[flotilla.GroupID]flotilla.Term {
	terms := map[flotilla.GroupID]flotilla.Term{}
	for _, g := range c.hosts[id].Status().Groups {
		terms[g.ID] = g.Term
	}
	return terms
}

// TestCatchUpElectsNobody: a follower returns and gets a snapshot that takes several election
// timeouts. Writes go on, and no term rises.
func TestCatchUpElectsNobody(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &largeCounter{} }
			cfg.Groups = 1
			cfg.SnapshotThreshold = 4 << 10
			cfg.SnapshotRate = 256 << 10
			cfg.SnapshotChunk = 4 << 10
		}
		c.openAll()
		c.close(3)
		eventually(t, "snapshots are made", func() bool {
			add(t, c.hosts[1], 1, 1)
			return c.hosts[1].Stats().Engine.SnapshotsMade > 0 && c.hosts[2].Stats().Engine.SnapshotsMade > 0
		})
		before := c.groupTerms(1)
		returned := c.open(3)
		eventually(t, "node 3 installs a snapshot", func() bool {
			add(t, c.hosts[1], 1, 1)
			time.Sleep(50 * time.Millisecond)
			return returned.Stats().Engine.SnapshotsInstalled > 0
		})
		if after := c.groupTerms(1); !maps.Equal(before, after) {
			t.Errorf("terms were %v, are %v", before, after)
		}
	})
}

// TestRemovedNodeElectsNobody: a node that was removed while it was down starts again and learns of
// its removal. No term rises.
func TestRemovedNodeElectsNobody(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		c.close(3)
		check(t, c.hosts[1].Admin().RemoveNode(t.Context(), 3, flotilla.Gently))
		eventually(t, "two nodes vote", func() bool { return c.dataGroupsSettled(2) })
		time.Sleep(15 * time.Second) // leaders are balanced
		before := c.groupTerms(1)
		if h, err := flotilla.Open(t.Context(), c.config(3)); !errors.Is(err, flotilla.ErrRemoved) {
			check(t, err)
			c.hosts[3] = h
			c.awaitRemoval(3)
		}
		if after := c.groupTerms(1); !maps.Equal(before, after) {
			t.Errorf("terms were %v, are %v", before, after)
		}
	})
}

// Many groups are created at once, and keep their data when they spread to a new node in bulk.
func TestGroupsInBulk(t *testing.T) {
	withBootstrapNode(t, func(t *testing.T, c *testCluster) {
		admin := c.hosts[1].Admin()
		for n, want := range map[int]flotilla.Code{-1: flotilla.CodeBadRequest, 1 << 14: flotilla.CodeConflict} {
			ids, err := admin.CreateGroups(t.Context(), "", n)
			if len(ids) > 0 || flotilla.CodeOf(err) != want {
				t.Errorf("%d groups: %v, %v", n, ids, err)
			}
		}

		ids, err := admin.CreateGroups(t.Context(), "", 130)
		if err != nil || len(ids) != 130 || !slices.Equal(ids, c.hosts[1].Groups()[3:]) {
			t.Fatalf("created %v: %v", ids, err)
		}

		add(t, c.hosts[1], ids[129], 7)
		c.join(2)
		eventually(t, "all groups have two voters", func() bool { return c.allSettled(2, 2) })
		if got := sum(t, c.hosts[2], ids[129]); got != 7 {
			t.Errorf("the sum is %d", got)
		}
	})
}

// A creation that timed out goes on, and is tried again. A second machine would open the files of
// the first.
func TestRepeatedCreationMakesNoMachine(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		var made atomic.Int32
		c.change = func(cfg *flotilla.Config) {
			newMachine := cfg.NewMachine
			cfg.NewMachine = func(id flotilla.GroupID) flotilla.StateMachine {
				made.Add(1)
				return newMachine(id)
			}
		}
		c.openAll()
		made.Store(0)
		entry, _ := c.hosts[1].View().FindGroup(1)
		if err := c.probes[1].Steward.Create(t.Context(), &entry); err != nil || made.Load() != 0 {
			t.Errorf("%d more machines: %v", made.Load(), err)
		}
	})
}

// What one node has acknowledged can be administered at any other at once.
func TestAdministrationAtALaggingNode(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		for id, h := range c.hosts {
			other := c.hosts[id%3+1].Admin()
			g, err := h.Admin().CreateGroup(t.Context(), "", nil)
			check(t, err)
			check(t, other.DeleteGroup(t.Context(), g))
			check(t, h.Admin().AddNode(t.Context(), 10+id, "127.0.10.99:7400"))
			check(t, other.RemoveNode(t.Context(), 10+id, flotilla.Gently))
		}
	})
}
