//go:build integration

package backup_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/admintest"
	"flotilla/kv"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// setAside frees a name, and keeps its keyspace for good.
func (c *cluster) setAside(name string) {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error {
		_, err := admintest.Of(s.Host).Lifecycle.SetAside(ctx, name)
		return err
	})
}

func TestAKeptKeyspaceIsComparedAlthoughItsNameIsUsedAgain(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.createBackedUp("a")
		old := c.image()
		lost := c.putAndShip(kept, "lost")
		c.setAside("a")
		c.putAndShip(c.create("a"), "of the next tenant")
		c.revert(old)

		k := c.expectMissingWrites("a", "a")[0]
		if !strings.HasSuffix(k.Command().String(), fmt.Sprintf("--group %d --as a-%.8s-%[1]d", kept, k.Timeline)) {
			t.Errorf("the advice is %s", k.Command())
		}
		c.source.Timeline = k.Timeline
		state, err := c.reader().RestoreNamesake(t.Context(), "a", kept, contents.Moment{})
		check(t, err)
		defer state.Close()
		if state.Group != kept || state.Revision != lost.revision {
			t.Errorf("it gives revision %d of group %d", state.Revision, state.Group)
		}
	})
}

func TestAKeyspaceThatIsRestoredAfterARevertIsStillCompared(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		a, whole := c.create("a"), c.createBackedUp("whole")
		c.putAndShip(whole, "old")
		old := c.image()
		c.putAndShip(a, "lost")
		c.wait(contents.ShipInterval)
		c.setBucketUp(false)
		c.revert(old)
		c.apply(a, put("k", "new", 0))
		c.replace(c.leader(a), "a", a)
		c.replace(c.leader(whole), "whole", whole)
		c.restartAll()
		c.setBucketUp(true)
		c.wait(4 * contents.ShipInterval)
		c.expectMissingWrites("a")
	})
}

func TestANewClusterIsToldOfKeyspacesThatItHasRestoredFromOlderStates(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		saved := map[string]*bytes.Buffer{"stale": {}, "whole": {}}
		for name, state := range saved {
			g := c.create(name)
			c.putAndShip(g, "old")
			check(t, c.nodes[1].Keyspaces.Store().Lookup(g).WriteState(state))
			if name == "stale" {
				c.putAndShip(g, "lost")
			}
		}
		c.revert("")
		for name, state := range saved {
			options := flotilla.RestoreOptions{State: true, Replace: true}
			_, err := c.nodes[1].Host.Admin().RestoreKeyspace(t.Context(), name, state, options)
			check(t, err)
		}
		c.configure(catalog.Backup{})
		if k := c.expectMissingWrites("stale")[0]; !k.Uncertain {
			t.Errorf("the loss is called certain: %+v", k)
		}
	})
}

func TestLostWritesOfOtherGroupsAreReportedBesideThoseOfKeyspaces(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		g := c.create("a")
		b.EverySeconds = int64(local.MinEvery.Seconds())
		c.configure(b)
		old := c.image()
		c.apply(g, put("k", "lost", 0))
		c.retry(func(ctx context.Context, s *ship.Shipper) error {
			_, err := s.Host.Group(1).Propose(ctx, kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen}))
			return err
		})
		c.wait(local.MinEvery)
		c.revert(old)
		c.expectMissingWrites("a", "")
	})
}

func TestATimelineFollowsItsPredecessorWhateverTheClockSays(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		old := c.image()
		c.putAndShip(g, "lost")
		entries, err := filepath.Glob(filepath.Join(c.source.URL, records.TimelinesFolder, "*"))
		check(t, err)
		e, _ := records.ParseSeriesEntry(records.TimelinesFolder + filepath.Base(entries[0]))
		e.Time += contents.DayMillis
		check(t, os.Rename(entries[0], filepath.Join(c.source.URL, e.Key())))
		c.revert(old)
		earlier := c.expectMissingWrites("a")[0].Timeline
		c.source.Timeline = contents.LatestTimeline
		if c.reader().Timeline() == earlier {
			t.Error("the earlier life counts as the latest")
		}
	})
}

func TestAnotherKeyspaceOfTheSameIDDoesNotHideALostOne(t *testing.T) {
	for name, tc := range map[string]struct {
		isStopped bool
		reuse     string
	}{
		"the backup was stopped":         {true, "scratch"},
		"and the name is the same too":   {true, "mail"},
		"the deletion is forced instead": {false, "scratch"},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				b := catalog.Backup{KeepSeconds: 60}
				c.configure(b)
				if tc.isStopped {
					c.stopBackup()
				}
				old := c.image()
				c.configure(b)
				id := c.create("mail")
				lost := c.putAndShip(id, "lost")
				c.wait(contents.ShipInterval)
				c.setBucketUp(false)
				c.revert(old)
				if reused := c.create(tc.reuse); reused != id {
					t.Fatalf("the new keyspace has the id %d, and not %d", reused, id)
				}
				check(t, admintest.Of(c.nodes[1].Host).ForceDeleteKeyspace(t.Context(), tc.reuse))
				c.setBucketUp(true)
				c.configure(b)

				c.wait(5 * time.Minute)
				c.source.Timeline = c.expectMissingWrites("mail")[0].Timeline
				c.expect("mail", contents.Moment{}, lost)
			})
		})
	}
}

func TestARevertOfAnotherGroupIsFoundAlthoughItsLogHasCaughtUp(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		write := func(n int) {
			for range n {
				c.retry(func(ctx context.Context, s *ship.Shipper) error {
					_, err := s.Host.Group(1).Propose(ctx, kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen}))
					return err
				})
			}
		}
		b.EverySeconds = int64(local.MinEvery.Seconds())
		c.configure(b)
		write(3)
		c.wait(2 * local.MinEvery)
		// A crash that loses the positions is no fork.
		old := c.image()
		c.expectMissingWrites()
		c.timelines(1)

		write(5)
		c.wait(2 * local.MinEvery)
		c.setBucketUp(false)
		c.revert(old)
		write(20)
		c.setBucketUp(true)
		c.wait(4 * contents.ShipInterval)
		c.expectMissingWrites("")
	})
}

func TestWritesOfABootWithoutTheDisksAreReportedOnceThoseReturn(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.putAndShip(c.createBackedUp("a"), "kept")
		disks := c.image()
		c.revert("")
		c.putAndShip(c.createBackedUp("b"), "lost")
		c.revert(disks)
		c.expectMissingWrites("b")
	})
}

func TestNeitherARestoreNorADeletionAfterARevertHidesTheLoss(t *testing.T) {
	for name, hide := range map[string]func(*cluster, flotilla.GroupID){
		"restore":  func(c *cluster, g flotilla.GroupID) { c.replace(c.leader(g), "a", g) },
		"deletion": func(c *cluster, _ flotilla.GroupID) { c.delete("a") },
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				if name == "restore" {
					c.stopBackup()
				}
				old := c.image()
				c.configure(catalog.Backup{})
				c.putAndShip(g, "lost")
				c.wait(contents.ShipInterval)
				c.setBucketUp(false)
				c.revert(old)
				c.apply(g, put("k", "of the same revision", 0))
				hide(c, g)
				c.setBucketUp(true)
				c.configure(catalog.Backup{})
				c.wait(4 * contents.ShipInterval)
				c.expectMissingWrites("a")
			})
		})
	}
}
