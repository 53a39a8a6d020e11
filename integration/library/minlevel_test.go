//go:build integration

package library_test

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
)

// openBelowMinLevel starts all nodes as the last release, in a cluster that is not finalized.
func (c *testCluster) openBelowMinLevel() {
	for id := range c.Addrs {
		c.probes[id] = &probe.Node{TopLevel: level.MinServing, NoMinLevel: true}
	}
	c.openAll()
	sleepFor(c.t, time.Second)
	if at := c.hosts[1].View().Level(); at >= level.MinServing {
		c.t.Fatalf("the cluster begins at level %d", at)
	}
}

// upgradeNode starts node id as this version, after stopping it if it runs.
func (c *testCluster) upgradeNode(id flotilla.NodeID) *flotilla.Host {
	if c.hosts[id] != nil {
		c.close(id)
	}
	c.probes[id] = &probe.Node{}
	return c.open(id)
}

func TestClusterRaisesItselfToMinLevelAndNoFurther(t *testing.T) {
	for _, n := range []int{1, 3} {
		simulated(t, n, func(t *testing.T, c *testCluster) {
			c.openBelowMinLevel()
			add(t, c.hosts[1], 1, 7)
			c.closeAll()
			c.change = func(cfg *flotilla.Config) {
				cfg.MachineVersion, cfg.Vet = 2, func([]byte) error { return nil }
			}
			for id := range c.Addrs {
				c.upgradeNode(id)
			}
			for id := range c.Addrs {
				c.awaitReady(id)
			}
			sleepFor(t, 5*time.Second)
			c.wantLevel(level.MinServing)
			if got := c.hosts[1].View().Machine(); got != (level.Machine{}) {
				t.Errorf("the machine version rose to %+v without the operator", got)
			}
			if got := sum(t, c.hosts[1], 1); got != 7 {
				t.Errorf("the sum is %d, want 7", got)
			}
		})
	}
}

func TestNodeBelowMinLevelServesNothingAndLeadsNothing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openBelowMinLevel()
		c.close(3)
		h := c.upgradeNode(1)
		sleepFor(t, 10*time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		g := h.Group(1)
		errOf := func(_ any, err error) error { return err }
		for call, err := range map[string]error{
			"Propose":           errOf(g.Propose(ctx, []byte("1"))),
			"ProposeAsync":      errOf(g.ProposeAsync(ctx, []byte("1")).Result()),
			"Query":             errOf(g.Query(ctx, nil)),
			"QueryStale":        errOf(g.QueryStale(ctx, nil)),
			"QuerySerializable": errOf(g.QuerySerializable(ctx, nil)),
			"Export":            errOf(g.Export(ctx, io.Discard)),
			"CreateGroup":       errOf(h.Admin().CreateGroup(ctx, "", nil)),
			"DeleteGroup":       h.Admin().DeleteGroup(ctx, 2),
			"Set":               h.Admin().Set(ctx, "balance", "count"),
			"FinalizeUpgrade":   h.Admin().FinalizeUpgrade(ctx),
		} {
			if flotilla.CodeOf(err) != flotilla.CodeNoLeader || !strings.Contains(fmt.Sprint(err), "recover --gone 3") {
				t.Errorf("%s: %v", call, err)
			}
		}
		if h.Serving() || h.Health().BelowFloor == nil {
			t.Errorf("the node serves: %+v", h.Health())
		}

		// The node of the last release goes on, with the vote of the one that waits.
		for _, r := range c.hosts[2].Replicas() {
			if r.Leader != 2 {
				t.Errorf("node %d leads group %d", r.Leader, r.ID)
			}
		}
		if got := add(t, c.hosts[2], 1, 7); got != 7 {
			t.Errorf("the sum is %d, want 7", got)
		}

		c.open(3)
		c.awaitReady(1)
		sleepFor(t, time.Second)
		c.wantLevel(level.MinServing)
	})
}

// The raise needs every member, so a member must be able to rejoin before it.
func TestWipedMemberRejoinsBelowMinLevel(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openBelowMinLevel()
		add(t, c.hosts[1], 1, 7)
		c.wipe(3)
		c.closeAll()
		for id := range c.Addrs {
			c.upgradeNode(id)
		}
		for id := range c.Addrs {
			c.awaitReady(id)
		}
		if got := sum(t, c.hosts[3], 1); got != 7 {
			t.Errorf("the sum is %d, want 7", got)
		}
	})
}

func TestOlderPeerIsRefusedBelowMinLevel(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		for id := range c.Addrs {
			c.runAs(level.MinServing-1, id)
		}
		c.openAll()
		h := c.upgradeNode(1)
		sleepFor(t, 10*time.Second)
		if got := h.Reached(); !slices.Equal(got, []flotilla.NodeID{1}) || h.Serving() {
			t.Errorf("the new node reaches %v, and serves: %v", got, h.Serving())
		}
		add(t, c.hosts[2], 1, 7)
	})
}
