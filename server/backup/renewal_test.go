//go:build integration

package backup_test

import (
	"sync"
	"testing"
	"time"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/testenv"
)

// This test is here because this package has whole nodes on a simulated clock.
func TestKeepAlivesDoNotQueueForADistantLeader(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		c.Net = noderig.Simulate(t, 50*time.Millisecond)
		c.startAll()
		g := c.create("a")
		c.apply(g, mvccwire.Request(mvccwire.OpLeaseGrant, mvccwire.AppendInt(mvccwire.AppendInt(nil, 1, 60), 2, 7)))
		c.lead(g, 1)
		c.wait(time.Second)
		began := time.Now()
		var renewing sync.WaitGroup
		for range 4096 {
			renewing.Go(func() {
				testenv.NoError(t, c.write(c.nodes[2], g, mvccwire.Request(
					mvccwire.OpLeaseRenew, mvccwire.AppendInt(nil, 1, 7),
				)))
			})
		}

		renewing.Wait()
		if time.Since(began) > 2*time.Second {
			t.Errorf("they took %v, which is longer than the shortest lease", time.Since(began))
		}
		t.Log(time.Since(began))
	})
}
