package library_test

import (
	"os"
	"slices"
	"testing"

	"flotilla"
)

// An empty founder asks the listed nodes in turn, and each lost one takes it seconds. So it is
// admitted and connected long before it hears of that.
func TestRecoverWaitsForANodeThatIsSlowToJoin(t *testing.T) {
	simulated(t, 5, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 5 }
		c.openAll()
		h := c.hosts[1]
		c.loseNodes(2, 3, 4, 5)
		check(t, os.RemoveAll(c.DirOf(2)))
		c.open(2)
		eventually(t, "node 2 waits", func() bool { return slices.Contains(h.Health().Waiting, 2) })

		lost := flotilla.Lost{Nodes: []flotilla.NodeID{3, 4, 5}, Disks: []flotilla.NodeID{2}}
		got, err := h.Recover(recoverContext(t), lost)
		if err != nil || !slices.Contains(recoveredIDs(got), 0) {
			t.Fatalf("%+v, %v", got, err)
		}
	})
}
