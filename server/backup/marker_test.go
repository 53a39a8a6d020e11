//go:build integration

package backup_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/sparse"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// With the default retention the next audit is hours away, so only the missing marker shows
// the loss.
func TestLostMarkerStartsAnAudit(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.wait(local.SortInterval)
		c.remove(c.files("*")...)
		check(t, os.RemoveAll(filepath.Join(c.source.URL, records.ClustersFolder)))
		last := c.apply(g, put("k", "1", 0))
		c.wait(local.MarkerCheckInterval + time.Minute)
		c.expect("a", contents.Moment{}, last)
	})
}

// A cluster that is bootstrapped again with another CA has another id. Its marker's name shows that
// it is the successor.
func TestLatestTimelineIsFoundAcrossClusterIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := backup.Source{Location: newCluster(t, 1).source.Location, Timeline: contents.LatestTimeline}
		for _, value := range []string{"old", "new"} {
			func() {
				c := newCluster(t, 1)
				defer c.killAll()
				c.source.Location, c.source.Timeline = source.Location, source.Timeline
				c.startAll()
				last := c.apply(c.create("a"), put("k", value, 0))
				c.configure(catalog.Backup{})
				c.expect("a", contents.Moment{}, last)
			}()
			time.Sleep(time.Hour)
		}
	})
}

func TestStoppedBackupForgetsItsErrors(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		c.apply(g, put("k", "1", 0))
		c.wait(3 * contents.ShipInterval)
		failing := c.nodes[1].WorkErrors.Any()
		check(t, c.nodes[1].Stopper.ForceStop(t.Context()))
		c.wait(3 * contents.ShipInterval)
		if !failing || c.nodes[1].WorkErrors.Any() {
			t.Errorf("failing before the stop: %v, and after it: %v", failing, c.findings())
		}
	})
}

// Only the catalog shows that the disks were reverted, because the lost history had nothing but
// settings.
func TestRevertedCatalogBeginsANewTimeline(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		c.killAll()
		image := t.TempDir()
		check(t, os.CopyFS(image, sparse.DirFS(c.Dir)))
		c.startAll()
		for i := range int64(10) {
			c.configure(catalog.Backup{KeepSeconds: 3600 + i})
		}
		c.wait(2 * time.Minute)
		c.killAll()
		c.replaceDisks(image)
		c.startAll()
		c.wait(6 * contents.ShipInterval)
		c.timelines(2)
	})
}
