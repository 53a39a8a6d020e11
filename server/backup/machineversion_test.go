package backup

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/snapshotstream/archive"
)

func TestSnapshotRaisesTheMachineVersionOfAnOlderCatalog(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		c.configure(catalog.Backup{})
		early := c.files("groups/0/*")
		c.kill(1)
		c.change = func(cfg *flotilla.Config) { cfg.MachineVersion = 2 }
		c.start(1)
		s := c.nodes[1]
		check(t, s.host.WaitReady(ctx))
		check(t, s.host.Admin().FinalizeUpgrade(ctx))
		_, err := s.saveGroup(ctx, c.openTarget(), 1)
		check(t, err)
		c.killAll()
		// The cluster is lost before its catalog is saved again.
		for _, file := range c.files("groups/0/*") {
			if !slices.Contains(early, file) {
				check(t, os.Remove(file))
			}
		}

		all, err := c.reader().Saved(ctx, time.Time{})
		check(t, err)
		if got := all.Catalog.Machine(); got.Required != 2 {
			t.Errorf("the restored catalog has %+v", got)
		}
		_, err = c.reader().Assemble(ctx, filepath.Join(c.dir, "all.snap"), archive.Fresh, "test", nil)
		check(t, err)
	})
}
