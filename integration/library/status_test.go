//go:build integration

package library_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

// rejoinEmpty gives node id an empty disk and has it join again.
func (c *testCluster) rejoinEmpty(id flotilla.NodeID) {
	c.close(id)
	check(c.t, os.RemoveAll(c.DirOf(id)))
	sleepFor(c.t, time.Second)
	c.change = func(cfg *flotilla.Config) {
		cfg.InitialCluster = nil
		cfg.Join = []string{c.Addrs[id%3+1], c.Addrs[(id+1)%3+1]}
	}
	c.open(id)
	c.change = func(cfg *flotilla.Config) { cfg.InitialCluster = nil }
}

func TestDisksReplacedAsSoonAsReady(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		for id := flotilla.NodeID(1); id <= 3; id++ {
			c.rejoinEmpty(id)
			c.awaitReady(id)
			for g := range c.hosts[id].View().Live() {
				if !g.Settled() {
					t.Fatalf("node %d is ready with group %+v", id, g)
				}
			}
		}
		if got := sum(t, c.hosts[3], 1); got != 5 {
			t.Errorf("sum %d, want 5", got)
		}
	})
}

// A group of three loses one disk while a second node is down. Group 0 has five voters and goes on.
func TestNotReadyWhileAGroupCannotRebuild(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.openAll()
		eventually(t, "placement is stable", func() bool {
			v := c.hosts[1].View()
			listed := slices.ContainsFunc(v.Topology.Nodes, func(n catalog.Node) bool {
				return n.State == catalog.NodeListed
			})
			return !listed && v.Groups[0].Settled() && v.Groups[1].Settled() && len(placement.Conditions{}.Plan(v)) == 0
		})
		g, _ := c.hosts[1].View().FindGroup(1)
		lost, left, down := g.Voters[0], g.Voters[1], g.Voters[2]
		sleepFor(t, time.Second)
		c.close(down)
		c.rejoinEmpty(lost)
		for start := range 2 {
			if start > 0 {
				c.close(lost)
				c.open(lost)
			}
			h := c.hosts[lost]
			eventually(t, "the node serves", h.Serving)
			sleepFor(t, 3*time.Second)
			select {
			case <-h.Ready():
				t.Fatalf("start %d: ready without a vote in group 1: was %+v, is %+v", start, g, h.View().Groups[1])
			default:
			}
			if health := h.Health(); !slices.Contains(health.Rebuilding, 1) {
				t.Errorf("start %d: %+v", start, health)
			}
		}

		health := c.hosts[left].Health()
		if !slices.Contains(health.Leaderless, 1) || slices.Contains(health.Leaderless, 0) {
			t.Errorf("the last voter: %+v", health)
		}

		// Without a leader of group 0, the node still names the vote that it lacks, but does not
		// wait for it.
		stopped := slices.DeleteFunc([]flotilla.NodeID{1, 2, 3, 4, 5}, func(id flotilla.NodeID) bool {
			return slices.Contains(g.Voters, id)
		})
		for _, id := range stopped {
			c.close(id)
		}

		c.awaitReady(lost)
		if health := c.hosts[lost].Health(); !health.Frozen || !slices.Contains(health.Rebuilding, 1) {
			t.Errorf("without group 0: %+v", health)
		}

		for _, id := range append(stopped, down) {
			c.open(id)
		}
		eventually(t, "the node votes again", func() bool { return len(c.hosts[lost].Health().Rebuilding) == 0 })
		if health := c.hosts[left].Health(); len(health.Leaderless) > 0 {
			t.Errorf("with all nodes back: %+v", health)
		}
	})
}

func TestExpiryIsLogged(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		credentials := c.Credentials(1, 70*time.Second)
		var log bytes.Buffer
		c.change = func(cfg *flotilla.Config) {
			cfg.TLS, cfg.Logger = pki.NewSource(credentials), slog.New(slog.NewTextHandler(&log, nil))
		}
		c.openAll()
		sleepFor(t, 71*time.Second)
		c.close(1)
		for _, want := range []string{
			`WARN msg="the certificate of node 1 expires`,
			`ERROR msg="the certificate of node 1 expired`,
		} {
			if strings.Count(log.String(), want) != 1 {
				t.Errorf("want %s once in:\n%s", want, &log)
			}
		}
	})
}

// Topology never yields a state twice, nor an older one. Changes from before the iteration are
// included in the first state.
func TestTopologyOnlyRises(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.awaitReady(1)
		sequence := c.hosts[1].Topology(t.Context())
		check(t, c.hosts[1].Admin().AddNode(t.Context(), 8, "127.0.10.8:1"))
		time.AfterFunc(time.Second, func() { // when the loop below waits
			testenv.NoError(t, c.hosts[1].Admin().AddNode(t.Context(), 9, "127.0.10.9:1"))
		})
		var last *catalog.View
		for v := range sequence {
			if last != nil && v.Applied <= last.Applied {
				t.Fatalf("the state at %d after that at %d", v.Applied, last.Applied)
			}
			last = v
			if len(v.Topology.Nodes) == 3 {
				return
			}
		}
	})
}

// Listeners end when the node closes: no loop waits for a context that its owner has forgotten.
func TestListeningEndsWithTheNode(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		c.openAll()
		c.awaitReady(1)
		ctx := testenv.Context(t, time.Hour)
		h := c.hosts[1]
		events, topology := h.Events(ctx), h.Topology(ctx)
		check(t, h.Close(t.Context()))
		for range events {
		}
		for range topology {
		}
		for range h.Events(ctx) {
		}
		if ctx.Err() != nil {
			t.Error("a loop over a closed node ended with its context alone")
		}
	})
}

// TestVersionsOfAllNodes: every node shows which version of the program each node runs, and learns
// of a new one when that node has been restarted; an invalid version is refused at the start.
func TestVersionsOfAllNodes(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		release := "v1.0.0"
		c.change = func(cfg *flotilla.Config) { cfg.Version = fmt.Sprintf("%s-node%d", release, cfg.NodeID) }
		c.openAll()
		shown := func(want ...string) {
			t.Helper()
			for id, h := range c.hosts {
				eventually(t, fmt.Sprintf("node %d shows %q", id, want), func() bool {
					for i, n := range h.Status().Nodes {
						if n.Version != want[i] {
							return false
						}
					}
					return true
				})
			}
		}
		shown("v1.0.0-node1", "v1.0.0-node2", "v1.0.0-node3")
		c.close(2)
		release = "v1.1.0"
		c.open(2)
		c.awaitReady(2)
		shown("v1.0.0-node1", "v1.1.0-node2", "v1.0.0-node3")
	})
	for _, version := range []string{"v1\x1b[2J", "two words", string(make([]byte, 65)), "vé"} {
		c := flotilla.Config{
			Dir:        t.TempDir(),
			Version:    version,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return nil },
		}
		if err := c.Validate(); err == nil {
			t.Errorf("%q is taken for a version", version)
		}
	}
}
