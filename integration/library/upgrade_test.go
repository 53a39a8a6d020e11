package library_test

import (
	"testing"
	"time"

	"flotilla/internal/upgrade"
)

func TestGateIsPassedAtFirstUseAlthoughANodeIsDown(t *testing.T) {
	fleet(t, 3, func(t *testing.T, c *testCluster) {
		restart := func() {
			c.closeAll()
			c.open(1)
			c.open(2)
			c.await(1)
			c.await(2)
			pauseFor(t, time.Second) // until both have applied the new epoch
		}
		restart() // so that no running node has met node 3
		if upgrade.Passed(c.hosts[1]) {
			t.Fatal("the gate was passed without need")
		}
		check(t, upgrade.RequireUpgraded(t.Context(), c.hosts[1]))
		restart()
		c.open(3)
		c.await(3)
		pauseFor(t, time.Second)
		for id, h := range c.hosts {
			if !upgrade.Passed(h) {
				t.Errorf("node %d does not know of the gate", id)
			}
		}
	})
}
