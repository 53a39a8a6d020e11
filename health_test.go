package flotilla_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// rejoinEmpty gives node id an empty disk and has it join again.
func (c *testCluster) rejoinEmpty(id flotilla.NodeID) {
	c.close(id)
	check(c.t, os.RemoveAll(filepath.Join(c.dir, fmt.Sprintf("node-%d", id))))
	pauseFor(c.t, time.Second)
	c.change = func(cfg *flotilla.Config) {
		cfg.InitialCluster, cfg.Join = nil, []string{c.addrs[id%3+1], c.addrs[(id+1)%3+1]}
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
			c.await(id)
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
		g, _ := c.hosts[1].View().FindGroup(1)
		lost, left, down := g.Voters[0], g.Voters[1], g.Voters[2]
		pauseFor(t, time.Second)
		c.close(down)
		c.rejoinEmpty(lost)
		for start := range 2 {
			if start > 0 {
				c.close(lost)
				c.open(lost)
			}
			h := c.hosts[lost]
			eventually(t, "the node serves", h.Serving)
			pauseFor(t, 3*time.Second)
			select {
			case <-h.Ready():
				t.Fatalf("start %d: ready without a vote in group 1", start)
			default:
			}
			if health := h.Health(); !slices.Contains(health.Rebuilding, 1) {
				t.Errorf("start %d: %+v", start, health)
			}
		}
		if health := c.hosts[left].Health(); !slices.Contains(health.Leaderless, 1) || slices.Contains(health.Leaderless, 0) {
			t.Errorf("the last voter: %+v", health)
		}
		c.open(down)
		c.await(lost)
		if health := c.hosts[left].Health(); len(health.Leaderless) > 0 {
			t.Errorf("with all nodes back: %+v", health)
		}
	})
}

func TestExpiryIsLogged(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		bundle, err := c.ca.IssueNode("test", 1, nil, 70*time.Second)
		check(t, err)
		credentials, err := bundle.Credentials()
		check(t, err)
		var log bytes.Buffer
		c.change = func(cfg *flotilla.Config) {
			cfg.TLS, cfg.Logger = pki.NewSource(credentials), slog.New(slog.NewTextHandler(&log, nil))
		}
		c.openAll()
		pauseFor(t, 71*time.Second)
		c.close(1)
		for _, want := range []string{`WARN msg="the certificate of node 1 expires`, `ERROR msg="the certificate of node 1 expired`} {
			if strings.Count(log.String(), want) != 1 {
				t.Errorf("want %s once in:\n%s", want, &log)
			}
		}
	})
}
