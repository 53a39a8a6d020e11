//go:build integration

package backup_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
)

// A directory without its folder for partial objects takes no Put, as a full one, but lists and
// deletes.
func TestAFullBucketCanBeFreed(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.configure(catalog.Backup{KeepSeconds: 120})
		for i := range 14 {
			c.apply(g, put("k", fmt.Sprint(i), 0))
			c.wait(9 * time.Second)
		}

		c.sort()
		last := c.apply(g, put("k", "in a pack", 0))
		c.wait(contents.ShipInterval + time.Second)
		check(t, os.RemoveAll(filepath.Join(c.source.URL, ".partial")))
		before := len(c.files("keyspaces/a/*/*"))
		c.configure(catalog.Backup{KeepSeconds: 60})
		if _, err := os.Stat(filepath.Join(c.source.URL, ".partial")); err == nil {
			t.Fatal("a shorter retention has written to the bucket")
		}

		c.wait(90 * time.Second)
		if after := len(c.files("keyspaces/a/*/*")); after >= before {
			t.Errorf("of %d objects, %d are left", before, after)
		}
		check(t, c.nodes[1].Stopper.ForceStop(t.Context()))
		c.expect("a", contents.Moment{}, last)
	})
}
