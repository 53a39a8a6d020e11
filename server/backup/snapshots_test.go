//go:build integration

package backup_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// padCatalogs makes the folder of the catalog longer than a page, with files that readers ignore.
func (c *cluster) padCatalogs() (folder string) {
	folder = c.files("groups/0")[0]
	for i := range contents.PageObjects {
		check(c.t, os.WriteFile(filepath.Join(folder, fmt.Sprint("padding", i)), nil, 0o600))
	}
	return folder
}

// expectNewestCatalog checks that the inventory leads to the catalog that a listing shows.
func (c *cluster) expectNewestCatalog() contents.Piece {
	c.t.Helper()
	listed, err := newestSnapshots(c.t.Context(), c.reader())
	check(c.t, err)
	want := listed[wire.MetadataGroup]
	got, err := c.reader().Stored().FindSnapshots(c.t.Context(), wire.MetadataGroup, contents.NewestState)
	if err != nil || len(got) != 1 || got[0].Extent != want.Extent {
		c.t.Fatalf("the inventory has the catalogs %+v, want %+v: %v", got, want, err)
	}
	return want
}

func TestInventoryLeadsToTheNewestSnapshot(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, ctx := c.createBackedUp("a"), t.Context()
		c.padCatalogs()
		c.sort()
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(ctx, "a"))
		c.wait(2 * contents.ShipInterval)
		unfinished := c.expectNewestCatalog().Extent

		// Uploads that have ended after their intent hide no earlier one.
		to := c.openTarget()
		for range 3 {
			unfinished.Last++
			_ = to.PutPiece(ctx, unfinished, func(*records.ObjectWriter) error { return os.ErrClosed })
			c.expectNewestCatalog()
		}
		c.sort()
		c.expectNewestCatalog()
		check(t, c.nodes[1].Auditor.Audit(ctx, to))
		c.expectNewestCatalog()

		// Only an older catalog has the policy of the deleted keyspace.
		_, err := c.reader().Terms(ctx, "a", g)
		check(t, err)
	})
}

func TestOlderCatalogStandsInForThatOfTheInventory(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, ctx := c.createBackedUp("a"), t.Context()
		folder := c.padCatalogs()
		c.create("b")
		c.wait(2 * contents.ShipInterval)
		c.sort()
		newest := filepath.Join(folder, filepath.Base(c.expectNewestCatalog().Object.Key))

		for _, harm := range []func(string) error{func(file string) error { return os.Truncate(file, 50) }, os.Remove} {
			check(t, harm(newest))
			_, err := c.reader().Deleted(ctx, nil)
			check(t, err)
			all, err := c.reader().Saved(ctx, time.Time{})
			check(t, err)
			if len(all.Faults) != 1 {
				t.Errorf("the faults are %q", all.Faults)
			}
			if all.Groups[g].Open == nil {
				t.Errorf("keyspace a cannot be restored: %s", all.Groups[g].Fault)
			}
		}
	})
}
