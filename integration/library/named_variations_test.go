//go:build integration

package library_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

func TestNamedGroupRefusals(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.change = withNamedKind
		c.openAll()
		ctx, h := t.Context(), c.hosts[1]
		taken := ensureNamed(t, h, "taken", 0)
		for _, row := range []struct {
			name string
			spec flotilla.GroupSpec
			code flotilla.Code
			text string
		}{
			{"", flotilla.GroupSpec{}, flotilla.CodeBadRequest, "1 to 128 bytes"},
			{strings.Repeat("x", 129), flotilla.GroupSpec{}, flotilla.CodeBadRequest, "1 to 128 bytes"},
			{"new", flotilla.GroupSpec{Kind: "unknown"}, flotilla.CodeBadRequest, "unknown"},
			{"new", flotilla.GroupSpec{Replicas: -1}, flotilla.CodeBadRequest, "from 1 to 9"},
			{"taken", flotilla.GroupSpec{Replicas: 10}, flotilla.CodeBadRequest, "from 1 to 9"},
			{"new", flotilla.GroupSpec{Replicas: 5}, flotilla.CodeConflict, "needs 5 nodes"},
			{"taken", flotilla.GroupSpec{Replicas: 5}, flotilla.CodeConflict, "needs 5 nodes"},
			{"taken", flotilla.GroupSpec{Kind: "other"}, flotilla.CodeConflict, `exists with the kind ""`},
		} {
			_, err := h.Admin().EnsureNamedGroup(ctx, row.name, row.spec)
			wantRefusal(t, err, row.code, row.text)
		}
		wantRefusal(t, h.Admin().EnsureGroup(ctx, taken.ID(), "", nil), flotilla.CodeConflict, "named group")
		wantRefusal(t, h.Admin().DeleteNamedGroup(ctx, ""), flotilla.CodeBadRequest, "1 to 128 bytes")
		_, err := h.NamedGroups(ctx, "unknown")
		wantRefusal(t, err, flotilla.CodeBadRequest, "unknown")

		_, err = h.Admin().EnsureNamedGroup(ctx, "of another kind", flotilla.GroupSpec{Kind: "other"})
		check(t, err)
		wantNamed(t, h, "taken")
	})
}

func TestNamedGroupWaitsForTheUpgrade(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.runAs(level.Version10, 1)
		c.openAll()
		_, err := c.hosts[2].Admin().EnsureNamedGroup(t.Context(), "a", flotilla.GroupSpec{})
		wantRefusal(t, err, flotilla.CodeConflict, "FinalizeUpgrade")

		delete(c.probes, 1)
		c.restartOnly(1, 2, 3)
		check(t, c.hosts[1].Admin().FinalizeUpgrade(t.Context()))
		ensureNamed(t, c.hosts[2], "a", 0)
	})
}

func TestNamedGroupWaitsForTheVersionOfItsKind(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.play(1)
		c.openAll()
		c.play(2)
		c.addKind("audit", map[string]uint32{"audit": 2})
		c.restartOnly(1)
		admin, spec := c.hosts[1].Admin(), flotilla.GroupSpec{Kind: "audit"}
		_, err := admin.EnsureNamedGroup(t.Context(), "a", spec)
		wantRefusal(t, err, flotilla.CodeConflict, "needs machine version 2")

		check(t, admin.FinalizeUpgrade(t.Context()))
		_, err = admin.EnsureNamedGroup(t.Context(), "a", spec)
		check(t, err)
	})
}

func TestNamedGroupKeepsItsOwnNumberOfReplicas(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			withDurableCounters(cfg)
			if cfg.NodeID > 3 {
				cfg.InitialCluster, cfg.Groups, cfg.Join = nil, 0, []string{c.Addrs[1]}
			} else {
				cfg.InitialCluster = map[flotilla.NodeID]string{1: c.Addrs[1], 2: c.Addrs[2], 3: c.Addrs[3]}
			}
		}
		c.openAll()
		ctx, h := t.Context(), c.hosts[1]
		for name, n := range map[string]int{"one": 1, "three": 3, "default": 0} {
			ensureNamed(t, h, name, n)
		}
		wantSizes := func(after string, want map[string]int, without flotilla.NodeID) {
			t.Helper()
			sleepFor(t, 20*time.Second)
			for name, n := range want {
				id, _ := h.View().NamedGroup(name)
				g, _ := h.View().FindGroup(id)
				if !hasVoters(h, name, n) || g.Members.Contains(without) || h.View().VotersDue()(&g) != n {
					t.Fatalf("after %s, %s has %v, want %d voters", after, name, g.Members.Voters, n)
				}
			}
		}

		c.join(4, 5)
		check(t, h.Admin().Set(ctx, "replication", "2"))
		sizes := map[string]int{"one": 1, "three": 3, "default": 2}
		wantSizes("joins and a new setting", sizes, 0)

		check(t, h.Admin().DrainNode(ctx, 2))
		wantSizes("a drain", sizes, 2)
		check(t, h.Admin().UndrainNode(ctx, 2))

		ensureNamed(t, c.hosts[2], "one", 4)
		ensureNamed(t, c.hosts[3], "three", 0)
		check(t, h.Admin().Set(ctx, "replication", "3"))
		sizes = map[string]int{"one": 4, "three": 3, "default": 3}
		wantSizes("a change of the numbers", sizes, 0)

		id, _ := h.View().NamedGroup("one")
		g, _ := h.View().FindGroup(id)
		lost := g.Members.Voters[3]
		c.Kill(lost)
		sleepFor(t, 5*time.Second)
		check(t, h.Admin().RemoveNode(ctx, lost, flotilla.Force))
		wantSizes("the loss of a node", sizes, lost)
	})
}

// The group is closed as by a node that fails before it notifies group 0. With one replica, two of
// the nodes have to ask another.
func TestEnsureNamedGroupSkipsAClosedGroup(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx := t.Context()
		for _, replicas := range []int{1, 3} {
			for node, h := range c.hosts {
				name := fmt.Sprint(replicas, " at ", node)
				closed := ensureNamed(t, h, name, replicas)
				leader, err := closed.WaitLeader(ctx)
				check(t, err)
				at := c.hosts[leader]
				_, err = at.Call(ctx, leader, "flotilla.close", wire.AppendUint(nil, uint64(closed.ID())))
				check(t, err)

				next := ensureNamed(t, h, name, replicas)
				if _, err := next.Propose(ctx, []byte("1")); err != nil {
					t.Errorf("%s: group %d was closed, and group %d answers: %v", name, closed.ID(), next.ID(), err)
				}
			}
		}
	})
}

// withLaggingCatalog runs f with a group "a", while node 3 cannot store any change of its catalog.
// It can again once f has cleared isLagging.
func withLaggingCatalog(t *testing.T, f func(t *testing.T, c *testCluster, isLagging *atomic.Bool)) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		var isLagging atomic.Bool
		c.withCatalogDiskFull(3, &isLagging)
		c.openAll()
		c.makeMetaLeader(1, 2, 3)
		ensureNamed(t, c.hosts[3], "a", 0)
		isLagging.Store(true)
		f(t, c, &isLagging)
	})
}

// recreateNamed deletes the group "a" through h, and returns the next one of that name.
func recreateNamed(t *testing.T, h *flotilla.Host) *flotilla.Group {
	t.Helper()
	check(t, h.Admin().DeleteNamedGroup(t.Context(), "a"))
	return ensureNamed(t, h, "a", 0)
}

func TestLaggingNodeFindsTheNextGroupOfAName(t *testing.T) {
	withLaggingCatalog(t, func(t *testing.T, c *testCluster, isLagging *atomic.Bool) {
		next := recreateNamed(t, c.hosts[1])
		time.AfterFunc(100*time.Millisecond, func() { isLagging.Store(false) })
		g, err := c.hosts[3].NamedGroup(t.Context(), "a")
		check(t, err)
		if g.ID() != next.ID() {
			t.Errorf("it finds group %d, want %d", g.ID(), next.ID())
		}
	})
}

func TestLaggingNodeDeletesTheGroupThatHasTheName(t *testing.T) {
	withLaggingCatalog(t, func(t *testing.T, c *testCluster, isLagging *atomic.Bool) {
		recreateNamed(t, c.hosts[1])
		time.AfterFunc(100*time.Millisecond, func() { isLagging.Store(false) })
		check(t, c.hosts[3].Admin().DeleteNamedGroup(t.Context(), "a"))
		wantNamed(t, c.hosts[1])
	})
}

func TestSlowDeletionSparesTheNextGroupOfAName(t *testing.T) {
	withLaggingCatalog(t, func(t *testing.T, c *testCluster, isLagging *atomic.Bool) {
		ensureNamed(t, c.hosts[1], "b", 0) // the change for which node 3 has to wait
		deleted := make(chan error)
		go func() { deleted <- c.hosts[3].Admin().DeleteNamedGroup(t.Context(), "a") }()
		recreateNamed(t, c.hosts[1])
		isLagging.Store(false)
		err := <-deleted
		wantNamed(t, c.hosts[1], "a", "b")
		wantRefusal(t, err, flotilla.CodeConflict, "after this call began")
	})
}

func TestNamedGroupIsFoundWithoutGroup0(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		ctx := t.Context()
		survivor, err := ensureNamed(t, c.hosts[1], "a", 1).WaitLeader(ctx)
		check(t, err)
		for id := range c.hosts {
			if id != survivor {
				c.Kill(id)
			}
		}
		sleepFor(t, 5*time.Second)

		h := c.hosts[survivor]
		g, err := h.NamedGroup(ctx, "a")
		check(t, err)
		add(t, h, g.ID(), 1)

		// Every other answer would rest on a catalog that may be outdated.
		_, unknown := h.NamedGroup(ctx, "b")
		_, ensured := h.Admin().EnsureNamedGroup(ctx, "a", flotilla.GroupSpec{Replicas: 1})
		_, listed := h.NamedGroups(ctx, "")
		for i, err := range []error{unknown, ensured, listed, h.Admin().DeleteNamedGroup(ctx, "b")} {
			if flotilla.CodeOf(err) != flotilla.CodeNoLeader || errors.Is(err, flotilla.ErrNoGroup) {
				t.Errorf("call %d: %v", i, err)
			}
		}
	})
}

func TestNamedGroupSurvivesSalvage(t *testing.T) {
	simulated(t, 3, func(t *testing.T, a *testCluster) {
		a.change = withDurableCounters
		a.openAll()
		add(t, a.hosts[1], ensureNamed(t, a.hosts[1], "in the snapshot", 2).ID(), 5)
		for _, h := range a.hosts {
			_, err := h.Group(0).Snapshot(t.Context())
			check(t, err)
		}
		ensureNamed(t, a.hosts[1], "in the log", 1)
		sleepFor(t, time.Second)
		a.closeAll()

		path := filepath.Join(a.Dir, "salvaged")
		_, err := salvage.Save(t.Context(), salvage.Config{
			Dirs:    []string{a.DirOf(1), a.DirOf(2), a.DirOf(3)},
			Archive: path,
			NewMachine: func(flotilla.GroupID, string) (flotilla.StateMachine, error) {
				return &durableCounter{}, nil
			},
		})
		check(t, err)
		b := a.restoredFrom(path, 3)
		defer b.closeAll()
		b.openAll()

		h := b.hosts[2]
		wantNamed(t, h, "in the log", "in the snapshot")
		got := sum(t, h, ensureNamed(t, h, "in the snapshot", 2).ID())
		if got != 5 || !hasVoters(h, "in the log", 1) {
			t.Errorf("the sum is %d, and the groups are %+v", got, h.Status().Groups)
		}
	})
}

func TestNamedGroupSurvivesARecoveryOfGroup0(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = withDurableCounters
		c.openAll()
		ctx := t.Context()
		g := ensureNamed(t, c.hosts[1], "a", 1)
		add(t, c.hosts[1], g.ID(), 5)
		survivor, err := g.WaitLeader(ctx)
		check(t, err)
		lost := slices.DeleteFunc([]flotilla.NodeID{1, 2, 3}, func(id flotilla.NodeID) bool { return id == survivor })
		for _, id := range lost {
			c.wipe(id)
		}
		for _, id := range lost {
			c.open(id)
		}
		sleepFor(t, 10*time.Second)
		check(t, c.hosts[survivor].GiveUpDisks(ctx, lost...))
		sleepFor(t, 10*time.Second)

		h := c.hosts[survivor]
		again := ensureNamed(t, h, "a", 1)
		if h.View().Recovery().Index == 0 || again.ID() != g.ID() || sum(t, h, again.ID()) != 5 {
			t.Errorf("the name has group %d, want %d, after %+v", again.ID(), g.ID(), h.View().Recovery())
		}
		ensureNamed(t, h, "b", 0)
		wantNamed(t, h, "a", "b")
	})
}
