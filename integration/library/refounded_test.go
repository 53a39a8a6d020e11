//go:build integration

package library_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// withRefoundedCluster runs f after three nodes have taken a write, and have then all started
// without their volumes. The function mount gives a stopped node its volume back.
func withRefoundedCluster(t *testing.T, f func(t *testing.T, c *testCluster, mount func(flotilla.NodeID))) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { // certificates that outlast the test's days
			cfg.TLS = pki.NewSource(c.Credentials(cfg.NodeID, 90*24*time.Hour))
		}
		c.openAll()
		add(t, c.hosts[1], 1, 5)
		c.closeAll()
		for id := range c.Addrs {
			check(t, os.Rename(c.DirOf(id), c.DirOf(id)+".volume"))
		}

		c.openAll()
		f(t, c, func(id flotilla.NodeID) {
			check(t, os.Rename(c.DirOf(id), c.DirOf(id)+".hidden"))
			check(t, os.Rename(c.DirOf(id)+".volume", c.DirOf(id)))
		})
	})
}

func TestRefoundedClusterStopsAtTheFirstRealDisk(t *testing.T) {
	withRefoundedCluster(t, func(t *testing.T, c *testCluster, mount func(flotilla.NodeID)) {
		c.close(1)
		mount(1)
		c.open(1)
		time.Sleep(20 * time.Second)
		check(t, c.hosts[1].Err())
		check(t, c.hosts[1].Reverted())

		for _, id := range []flotilla.NodeID{2, 3} {
			wantSplitBrain(t, c.hosts[id].Err())
			c.close(id)
			_, err := flotilla.Open(t.Context(), c.config(id))
			wantSplitBrain(t, err)
			mount(id)
			c.open(id)
		}
		c.awaitReady(1)
		if got := sum(t, c.hosts[1], 1); got != 5 {
			t.Errorf("the sum is %d, want 5", got)
		}
	})
}

func TestOldDiskDoesNotStopAClusterThatWasFoundedAgainLongAgo(t *testing.T) {
	withRefoundedCluster(t, func(t *testing.T, c *testCluster, mount func(flotilla.NodeID)) {
		c.closeAll()
		time.Sleep(8 * 24 * time.Hour)
		mount(1)
		for id := range c.Addrs {
			c.open(id)
		}
		time.Sleep(20 * time.Second)

		add(t, c.hosts[2], 1, 1)
		check(t, c.hosts[1].Err())
		check(t, c.hosts[1].Reverted())
		if got := c.hosts[2].Health().Foreign; !slices.Equal(got, []flotilla.NodeID{1}) {
			t.Errorf("nodes of another cluster: %v", got)
		}
	})
}
