//go:build integration

package backup_test

import (
	"errors"
	"os"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/read"
)

func TestSnapshotRaisesTheMachineVersionOfAnOlderCatalog(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		c.configure(catalog.Backup{})
		early := c.files("groups/0/*")
		c.kill(1)
		c.change = func(cfg *flotilla.Config) { cfg.MachineVersion = 2 }
		c.Start(1)
		s := c.nodes[1]
		check(t, s.Host.WaitReady(ctx))
		check(t, s.Host.Admin().FinalizeUpgrade(ctx))
		_, err := s.Saver.SaveGroup(ctx, c.openTarget(), 1)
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
		_, err = readCluster(ctx, c.reader(), time.Time{})
		check(t, err)
	})
}

func TestRestoreRefusesALaterSnapshotOfANewerMachineVersion(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		c.configure(catalog.Backup{})
		p, err := c.reader().ClusterRestore().PlanCluster(ctx, time.Time{}, nil)
		check(t, err)
		clear(p.Held) // The snapshot is too large to hold.

		// The cluster is upgraded during the restore, and the retention removes the snapshot.
		planned := c.files("groups/1/*")
		c.kill(1)
		c.change = func(cfg *flotilla.Config) { cfg.MachineVersion = 2 }
		c.Start(1)
		check(t, c.nodes[1].Host.WaitReady(ctx))
		check(t, c.nodes[1].Host.Admin().FinalizeUpgrade(ctx))
		c.saveAgain()
		c.remove(planned...)
		_, err = p.OpenSnapshot(ctx, p.Snapshots[1])
		if !errors.Is(err, read.ErrUpgradedMeanwhile) {
			t.Errorf("under a catalog with %+v, a state of version 2 gives %v", p.Catalog.Machine(), err)
		}

		again, err := c.reader().Saved(ctx, time.Time{})
		check(t, err)
		_, err = again.Groups[1].Open(ctx)
		check(t, err)
	})
}
