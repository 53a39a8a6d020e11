//go:build integration

package library_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
)

// withLostBootstrapNode runs f after node 1 has bootstrapped a cluster, 2 and 3 have joined, and 1
// has lost its disk.
func withLostBootstrapNode(t *testing.T, name string, wait time.Duration, f func(t *testing.T, c *testCluster)) {
	t.Run(name, func(t *testing.T) {
		simulated(t, 4, func(t *testing.T, c *testCluster) {
			c.change = func(cfg *flotilla.Config) {
				cfg.InitialCluster, cfg.FoundingWait, cfg.SnapshotThreshold = nil, wait, 64<<10
				cfg.Bootstrap = cfg.NodeID == 1
				if !cfg.Bootstrap {
					cfg.Join = []string{c.Addrs[1]}
				}
			}
			for id := range flotilla.NodeID(3) {
				c.awaitReady(c.open(id + 1).NodeID())
			}
			check(t, c.hosts[1].Kill())
			check(t, os.RemoveAll(c.DirOf(1)))
			f(t, c)
		})
	})
}

func wantSplitBrain(t *testing.T, err error) {
	t.Helper()
	if !errors.As(err, new(*flotilla.UnsafeError)) || errors.Is(err, flotilla.ErrSuperseded) {
		t.Fatalf("got %v, want a stop that keeps the data", err)
	}
}

func TestSecondBootstrap(t *testing.T) {
	for name, advertise := range map[string]string{
		"it never serves":              "",
		"nor under another cluster id": "127.0.10.9:7400",
	} {
		withLostBootstrapNode(t, name, 2*time.Second, func(t *testing.T, c *testCluster) {
			change := c.change
			c.change = func(cfg *flotilla.Config) {
				change(cfg)
				cfg.Advertise = advertise
			}
			h := c.open(1)
			select {
			case <-h.Ready():
			case <-h.Failed():
			}
			wantSplitBrain(t, h.Err())
			time.Sleep(2 * time.Second)
			if got := c.hosts[2].Health().Foreign; slices.Contains(got, 1) != (advertise != "") {
				t.Errorf("nodes of another cluster: %v", got)
			}
		})
	}

	withLostBootstrapNode(t, "a late peer stops it and its writes stay", 0, func(t *testing.T, c *testCluster) {
		c.close(2)
		c.close(3)
		add(t, c.open(1), 1, 7)
		c.open(2)
		time.Sleep(2 * time.Second)
		wantSplitBrain(t, c.hosts[1].Err())
		if _, err := propose(c.hosts[1], 1, "1"); err == nil {
			t.Error("the stopped node took a write")
		}
		c.closeAll()
		_, err := flotilla.Open(t.Context(), c.config(1))
		wantSplitBrain(t, err)
		check(t, os.Remove(filepath.Join(c.DirOf(1), "split")))
		if got := sum(t, c.open(1), 1); got != 7 {
			t.Errorf("sum %d, want 7", got)
		}
	})
	withLostBootstrapNode(t, "it stops although it has grown", 0, func(t *testing.T, c *testCluster) {
		c.close(2)
		c.close(3)
		c.open(1)
		c.awaitReady(c.open(4).NodeID())
		c.open(2)
		time.Sleep(5 * time.Second)
		wantSplitBrain(t, c.hosts[1].Err())
	})
}

func TestPeersNameARevertedNode(t *testing.T) {
	withSmallLogs(t, func(t *testing.T, c *testCluster) {
		image := c.image(3)
		add(t, c.hosts[3], 1, 1)
		time.Sleep(time.Second)
		c.close(3)
		c.close(2) // without a majority node 3 cannot rejoin
		c.restoreImage(3, image, "")
		c.open(3)
		time.Sleep(3 * time.Second)
		if got := c.hosts[1].Health().Reverted; !slices.Equal(got, []flotilla.NodeID{3}) {
			t.Errorf("reverted nodes: %v", got)
		}
	})
}
