package library_test

import (
	"os"
	"testing"

	"flotilla"
	"flotilla/raft/wire"
)

// TestWipedNodeComesBack: a node that lost its disk and is started again with the same list does
// not vote under its old identity, as the cluster knows its generation. It joins while it runs:
// learner first, voter again in all its groups soon, without an operator.
func TestWipedNodeComesBack(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		add(t, c.hosts[1], 1, 1)
		add(t, c.hosts[1], 2, 2)
		old := c.registered(3)
		c.close(3)
		check(t, os.RemoveAll(c.DirOf(3)))
		c.reopenWiped(3)
		eventually(t, "node 3 votes in all groups again", func() bool {
			for _, g := range c.hosts[1].Status().Groups {
				if len(g.Voters) != 3 || len(g.Learners) != 0 {
					return false
				}
			}
			return true
		})
		if now := c.registered(3); now == old || now == 0 {
			t.Errorf("the data directory is known by %d, was %d", now, old)
		}

		add(t, c.hosts[3], 1, 1)
		c.close(1)
		c.close(2) // what is left has all that was acknowledged
		c.open(2)
		// A write that node 3 accepts before it has a majority again may have an unknown outcome.
		// That can last for three election timeouts. Node 2 waits one for node 1 to answer before
		// it starts its replicas. Node 3 may step down just then, and node 2 still finds its last
		// heartbeats. So both wait out a fresh random timeout, of up to two more.
		c.awaitReady(2)
		if got := add(t, c.hosts[3], 1, 1); got != 3 {
			t.Errorf("group 1 adds up to %d, want 3", got)
		}
		if got := add(t, c.hosts[3], 2, 1); got != 3 {
			t.Errorf("group 2 adds up to %d, want 3", got)
		}
	})
}

// registered is the data directory by which node 1 knows node id.
func (c *testCluster) registered(id flotilla.NodeID) wire.Generation {
	for v := range c.hosts[1].Topology(c.t.Context()) {
		n, _ := v.Topology.Find(id)
		return n.Generation
	}
	return 0
}

// reopenWiped starts node id, which lost its disk, and waits until it is ready.
func (c *testCluster) reopenWiped(id flotilla.NodeID) {
	c.t.Helper()
	c.open(id)
	c.awaitReady(id)
}
