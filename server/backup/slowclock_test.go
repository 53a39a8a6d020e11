//go:build integration

package backup_test

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

// Node 2 restores a keyspace while its clock is behind, and stops before the leader of group 0 has
// asked for that clock.
func TestReplacedKeyspaceOutlastsTheSlowClockOfAStoppedNode(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		skew := c.skewClocks(2)
		c.startAll()
		kept := c.create("kept")
		written := c.apply(kept, put("k", "v", 0))
		c.lead(kept, 2)
		c.lead(wire.MetadataGroup, 1)

		skew.Store(int64(-25 * time.Hour))
		slow := c.nodes[2]
		c.replace(slow, "kept", kept)
		c.kill(2)
		c.wait(150 * time.Second) // two searches for what has expired

		copied, err := c.leader(kept).Keyspaces.Lifecycle().Copy(t.Context(), c.leader(kept).Host.View().NameOf(kept), "rescued", 0)
		if err != nil || copied.Revision != written.revision {
			t.Errorf("its copy is %+v, want revision %d: %v", copied, written.revision, err)
		}
	})
}
