//go:build integration

package backup

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla"
	"flotilla/internal/admin/ops"
)

// rehearseRecovery recovers a clone of node 1 without the other nodes, and writes to the keyspace g
// there. The nodes of a test share all directories, so the real ones are stopped meanwhile.
func (c *cluster) rehearseRecovery(g flotilla.GroupID, reachesBackup bool) {
	c.t.Helper()
	c.killAll()
	clone := newCluster(c.t, len(c.addrs))
	defer clone.killAll()
	clone.ca = c.ca
	check(c.t, os.CopyFS(filepath.Join(clone.dir, "1"), os.DirFS(filepath.Join(c.dir, "1"))))

	c.setBucketUp(reachesBackup)
	clone.start(1)
	clone.recoverWithout([]flotilla.NodeID{2, 3})
	_, err := groupsAt(clone.nodes[1].host).RecoverOne(c.t.Context(), g)
	check(c.t, err)
	clone.putAndShip(g, "rehearsed")
	clone.killAll()
	c.setBucketUp(true)
	c.startAll()
}

func TestBackupGoesOnAfterARehearsedRecovery(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.rehearseRecovery(g, false)
		c.writeAndExpect(g, "after a clone without the backup")
		if codes := c.findings(); codes != nil {
			t.Errorf("after a clone without the backup, the findings are %v", codes)
		}

		// This is the known gap: the clone shuts the real nodes out.
		c.rehearseRecovery(g, true)
		unshipped := c.putAndShip(g, "shut out")
		c.wait(2 * shipInterval)
		if codes := c.findings(); !slices.Contains(codes, "backup_failing") {
			t.Errorf("after a clone with the backup, the findings are %v", codes)
		}

		c.moveBackup()
		c.expect("a", Moment{}, unshipped)
		c.writeAndExpect(g, "at another place")

		// The former place has the clone's write, which the real cluster lacks.
		c.expectLacking("a")
		c.retry(func(ctx context.Context, s *Shipper) error {
			_, err := handleSettleLacking(s, ctx, ops.LackingRequest{})
			return err
		})
		c.expectLacking()
	})
}
