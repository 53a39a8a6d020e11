//go:build integration

package backup_test

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/sparse"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

// rehearseRecovery recovers a clone of node 1 without the other nodes, and writes to the keyspace g
// there. The nodes of a test share all directories, so the real ones are stopped meanwhile.
func (c *cluster) rehearseRecovery(g flotilla.GroupID, reachesBackup bool) {
	c.t.Helper()
	c.killAll()
	clone := newCluster(c.t, len(c.Addrs))
	defer clone.killAll()
	clone.CA = c.CA
	check(c.t, os.CopyFS(clone.DirOf(1), sparse.DirFS(c.DirOf(1))))

	c.setBucketUp(reachesBackup)
	clone.Start(1)
	clone.recoverWithout([]flotilla.NodeID{2, 3})
	err := recoverInPlace(c.t.Context(), groupsAt(clone.nodes[1].Host), g)
	check(c.t, err)
	clone.putAndShip(g, "rehearsed")
	clone.killAll()
	c.setBucketUp(true)
	c.lastBeats = append(c.lastBeats, clone.lastBeats...)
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

		// This is the known gap: the real nodes are down, so the clone shuts them out.
		c.rehearseRecovery(g, true)
		unshipped := c.putAndShip(g, "shut out")
		c.wait(2 * contents.ShipInterval)
		if codes := c.findings(); !slices.Contains(codes, "backup_failing") {
			t.Errorf("after a clone with the backup, the findings are %v", codes)
		}

		c.moveBackup()
		c.expect("a", contents.Moment{}, unshipped)
		c.writeAndExpect(g, "at another place")

		// The former location has the clone's write, which the real cluster lacks.
		c.expectMissingWrites("a")
		c.retry(func(ctx context.Context, s *ship.Shipper) error {
			_, err := s.MissingWrites.HandleSettleMissingWrites(ctx, ops.MissingWritesRequest{})
			return err
		})
		c.expectMissingWrites()
	})
}

// restoreCluster is `cluster restore --at TIME` from c.source. It returns a new cluster of one
// node, which the caller must kill.
func (c *cluster) restoreCluster(at time.Time) *cluster {
	c.t.Helper()
	path := filepath.Join(c.Dir, "all.snap")
	all, err := c.reader().Saved(c.t.Context(), at)
	check(c.t, err)
	defer all.Close()
	_, err = all.WriteArchive(c.t.Context(), saved.Target{Path: path, Saved: at, Program: "test"})
	check(c.t, err)

	restored := newCluster(c.t, 1)
	restored.CA = c.CA
	restored.change = func(cfg *flotilla.Config) {
		_, err := flotilla.Restore(c.t.Context(), flotilla.RestoreConfig{
			Archive: path,
			Dir:     cfg.Dir,
			NodeID:  1,
			Nodes:   cfg.InitialCluster,
			TLS:     cfg.TLS,
		})
		check(c.t, err)
		cfg.InitialCluster = nil
	}
	restored.startAll()
	return restored
}

// listWithAccess is `keyspace list`, and then `keyspace access` for each keyspace. It returns
// whether each is open to callers without a certificate.
func (c *cluster) listWithAccess() (isOpen map[string]bool) {
	c.t.Helper()
	admin := c.dial(1)
	defer admin.Close()

	keyspaces, err := admin.Keyspaces(c.t.Context())
	check(c.t, err)
	isOpen = map[string]bool{}
	for _, k := range keyspaces {
		access, err := admin.KeyspaceAccess(c.t.Context(), k.Name)
		check(c.t, err)
		isOpen[k.Name] = access.Open
	}
	return isOpen
}

// This follows the advice of "A folder shared with lost nodes" in the known gaps. The recovered
// cluster has only the keyspace "a", which is closed. The lost nodes open it, and create another.
func TestListAndAccessShowACatalogOfLostNodesAfterARestore(t *testing.T) {
	for name, tc := range map[string]struct {
		// uploads stands for uploads that are under way when the survivors store their markers.
		// Without it, the lost nodes find those and stop, which is the control.
		uploads   bool
		timelines int
		wantOpen  map[string]bool
	}{
		"the lost nodes upload": {true, 2, map[string]bool{"a": true, "stray": false}},
		"they are shut out":     {false, 1, map[string]bool{"a": false}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 3, func(t *testing.T, c *cluster) {
				_, lost := c.giveUpRunning()
				defer lost.killAll()
				if tc.uploads {
					lost.ignoreMarkers()
				}
				// Catalogs are ordered by their index. A restore notices one of the lost nodes
				// that is out of order, so put theirs after the survivor's.
				own, _ := c.nodes[1].Host.Replica(wire.MetadataGroup)
				lost.growCatalogLog(own.Applied + 10)
				check(t, inside.Admin(lost.nodes[2].Host).SetKeyspaceOpen(t.Context(), "a", true))
				lost.create("stray")
				c.wait(contents.ShipInterval) // the lost nodes ship, unless they are shut out
				at := time.Now()
				// The survivor finds any upload, and begins a new timeline.
				c.wait(4 * contents.ShipInterval)
				lost.killAll()
				c.killAll()

				timelines := c.timelines(tc.timelines)
				c.source.Timeline = timelines[0].ID
				restored := c.restoreCluster(at)
				defer restored.killAll()
				if got := restored.listWithAccess(); !maps.Equal(got, tc.wantOpen) {
					t.Errorf("the keyspaces, and whether they are open: %v, want %v", got, tc.wantOpen)
				}
			})
		})
	}
}
