//go:build integration

package backup_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

func (c *cluster) stopBackup() {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *ship.Shipper) error { return s.Configurer.Configure(ctx, catalog.Backup{}) })
	c.wait(contents.ShipInterval)
}

func (c *cluster) restartAll() {
	c.killAll()
	c.startAll()
}

func TestMissingWritesOutlastAStopOfTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		was := c.source.URL
		c.stopBackup()
		c.restartAll()
		c.moveBackup()
		if k := c.expectMissingWrites("a", "newcomer")[0]; k.Location != was {
			t.Errorf("the writes are said to be at %q", k.Location)
		}

		c.callMissingWrites(timeline.MissingWritesCall{Settles: true})
		c.restartAll()
		c.expectMissingWrites()
	})
}

func TestAFormerLocationIsComparedOnceItIsBack(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		a, whole, was := c.create("a"), c.create("whole"), c.source.URL
		c.configure(b)
		c.putAndShip(whole, "old")
		old := c.image()
		c.putAndShip(a, "lost")
		c.wait(contents.ShipInterval)
		c.setBucketUp(false)
		c.revert(old)
		c.apply(a, put("k", "new", 0))

		c.source.URL = t.TempDir()
		c.configure(b)
		c.expectMissingWrites()
		check(t, os.Rename(was+".away", was))
		c.wait(timeline.LeftBehindInterval)
		if k := c.expectMissingWrites("a")[0]; k.Location != was || k.Uncertain {
			t.Errorf("it lacks %+v", k)
		}
	})
}

func TestWhatWasSettledAfterAMoveStaysSettled(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		was := c.source.URL
		c.setBucketUp(false)
		c.moveBackup()
		c.expectMissingWrites("a", "newcomer")
		c.callMissingWrites(timeline.MissingWritesCall{Selection: ops.MissingWritesRequest{Keyspace: "a"}, Settles: true})
		check(t, os.Rename(was+".away", was))
		c.wait(timeline.LeftBehindInterval)
		c.expectMissingWrites("newcomer")
	})
}

func TestAMoveDoesNotBringBackWhatWasSettled(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		c.stopBackup()
		c.loseWrites(catalog.Backup{})
		c.expectMissingWrites("a", "newcomer")
		c.callMissingWrites(timeline.MissingWritesCall{Settles: true})
		c.moveBackup()
		c.expectMissingWrites()
	})
}

func TestARevertToBeforeAMoveIsReported(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, first := c.createBackedUp("a"), c.source.URL
		c.putAndShip(g, "old")
		old := c.image()
		c.moveBackup()
		c.putAndShip(g, "lost")
		c.revert(old)
		if k := c.expectMissingWrites("")[0]; !k.Moved || k.Location != c.source.URL {
			t.Fatalf("it lacks %+v, and not what is at %s", k, c.source.URL)
		}

		c.configure(catalog.Backup{})
		c.expectMissingWrites("a")
		c.callMissingWrites(timeline.MissingWritesCall{Settles: true})
		c.source.URL = first
		c.configure(catalog.Backup{})
		c.restartAll()
		c.expectMissingWrites()
	})
}

func TestARevertToBeforeAMoveIsReportedAlthoughTheBackupHadReturned(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		old, first := c.image(), c.source.URL
		c.moveBackup()
		c.putAndShip(c.create("mail"), "lost")
		c.setAside("mail")
		between := c.source.URL
		c.source.URL = first
		if warning, err := c.reader().Moved(t.Context()); !strings.Contains(warning, "--from "+between) {
			t.Errorf("a reader of the first place is told %q: %v", warning, err)
		}
		c.configure(catalog.Backup{})
		if warning, err := c.reader().Moved(t.Context()); warning != "" || err != nil {
			t.Errorf("after the return, a reader is told %q: %v", warning, err)
		}

		c.revert(old)
		c.wait(4 * contents.ShipInterval)
		isMove := func(k ops.MissingWrites) bool { return k.Moved && k.Location == between }
		if list := c.callMissingWrites(timeline.MissingWritesCall{}); !slices.ContainsFunc(list, isMove) {
			t.Errorf("the cluster lacks only %+v", list)
		}
	})
}

func TestARestoreWarnsOfADeletionWhileTheBackupWasAway(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		first := c.source.URL
		c.create("early")
		c.create("paused")
		c.create("late")
		c.writeInOutage()
		c.setBucketUp(true)
		c.delete("early")
		c.stopBackup()
		c.delete("paused")
		c.configure(catalog.Backup{})

		c.setBucketUp(false)
		a, _ := c.nodes[1].Host.View().Keyspace("a")
		c.apply(a, put("k", "last", 0))
		c.delete("a")
		c.moveBackup()
		c.wait(4 * contents.ShipInterval)
		between := c.source.URL
		c.source.URL = first
		c.setBucketUp(true)
		c.configure(catalog.Backup{})
		c.delete("late")

		for name, want := range map[string]string{"early": "", "paused": "stopped", "a": "--from " + between, "late": ""} {
			state, err := c.reader().Restore(t.Context(), name, contents.Moment{})
			check(t, err)
			check(t, state.Close())
			if (state.Absence == nil) != (want == "") {
				t.Errorf("%s has the absence %+v, want %q", name, state.Absence, want)
			} else if want != "" && !strings.Contains(state.Absence.Describe(name), want) {
				t.Errorf("the warning lacks %q: %s", want, state.Absence.Describe(name))
			}
		}

		left, err := c.nodes[1].Former.HandleShowLeftTimelines(t.Context(), ops.None{})
		elsewhere := slices.DeleteFunc(left.Timelines, func(l ops.LeftTimeline) bool { return l.AtPresentLocation })
		if err != nil || !left.KnowsAllLocations || len(elsewhere) != 1 || elsewhere[0].Location.Location != between {
			t.Errorf("the lives at former places are %+v: %v", elsewhere, err)
		}
		c.expectMissingWrites()
	})
}
