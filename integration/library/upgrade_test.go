package library_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/inside"
)

// runAs makes node id tell its peers, from its next start on, that it knows only the levels up
// to top.
func (c *testCluster) runAs(top level.Level, id flotilla.NodeID) {
	c.probes[id] = &probe.Node{TopLevel: top}
}

// restartOnly stops all nodes and starts these again.
func (c *testCluster) restartOnly(ids ...flotilla.NodeID) {
	c.closeAll()
	for _, id := range ids {
		c.open(id)
	}
	for _, id := range ids {
		c.awaitReady(id)
	}
	sleepFor(c.t, time.Second) // until all have applied the new epoch
}

func (c *testCluster) wantLevel(want level.Level) {
	c.t.Helper()
	for id, h := range c.hosts {
		if got := h.View().Level(); got != want {
			c.t.Fatalf("node %d is at level %d, want %d", id, got, want)
		}
	}
}

func TestOnlyTheOperatorFinalizesAnUpgrade(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		refused := func(err error, next string) {
			t.Helper()
			if flotilla.CodeOf(err) != flotilla.CodeConflict || !strings.Contains(fmt.Sprint(err), next) {
				t.Fatalf("got %v, want a conflict that says %q", err, next)
			}
		}
		c.runAs(level.MinServing, 3)
		c.openAll()
		sleepFor(t, time.Second)
		refused(c.hosts[1].Admin().FinalizeUpgrade(t.Context()), "upgrade or remove node 3")
		c.runAs(level.Top, 3)
		c.restartOnly(1, 2)
		refused(c.hosts[1].Admin().FinalizeUpgrade(t.Context()), "start or remove node 3")
		c.restartOnly(1, 2, 3)
		refused(inside.Admin(c.hosts[1]).RequireLevel(t.Context(), level.Top, "a feature"), level.FinalizeCommand)
		c.wantLevel(level.MinServing)
		for _, h := range c.hosts {
			check(t, h.Admin().FinalizeUpgrade(t.Context()))
		}

		c.restartOnly(1, 2)
		c.wantLevel(level.Top)
		c.runAs(level.MinServing, 3)
		c.open(3)
		sleepFor(t, 3*time.Second)
		if slices.Contains(c.hosts[1].Reached(), 3) {
			t.Error("an older node has connected")
		}
	})
}
