//go:build integration

package diskkinds_test

import (
	"slices"
	"testing"
	"time"

	"flotilla"
)

func TestRecoverySetsAPassedOverDirectoryAside(t *testing.T) {
	run(t, func(t *testing.T, c *cluster) {
		c.change = func(_ flotilla.NodeID, cfg *flotilla.Config) { cfg.Replication = 5 }
		c.start(5)
		c.write(1, manyCommands)

		// The old leader keeps entries that the others never get, and so has the longer log.
		passedOver := c.Leader(1)
		c.Partition(passedOver)
		for range 10 {
			c.Node(passedOver).Group(1).ProposeAsync(c.ctx(), []byte("lost"))
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		c.write(1, 1)
		source := c.Leader(1)
		lost := slices.DeleteFunc(c.Running(), func(id flotilla.NodeID) bool { return id == passedOver || id == source })
		for _, id := range lost {
			c.Kill(id)
		}
		time.Sleep(5 * time.Second)
		c.Heal()
		time.Sleep(5 * time.Second)

		_, err := c.Node(source).Recover(c.ctx(), flotilla.Lost{Nodes: lost})
		check(t, err)
		c.write(1, 1)
		c.awaitState(1)
		if _, state := c.onlyFolder(passedOver, "recovery", 1); len(state)/commandBytes != manyCommands {
			t.Errorf("the folder has a file of %d bytes", len(state))
		}
	})
}
