//go:build integration

package backup

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

func (c *cluster) stopBackup() {
	c.t.Helper()
	c.retry(func(ctx context.Context, s *Shipper) error { return s.Configure(ctx, catalog.Backup{}) })
	c.wait(shipInterval)
}

func (c *cluster) restartAll() {
	c.killAll()
	c.startAll()
}

func TestLackingWritesOutlastAStopOfTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectLacking("a", "newcomer")
		was := c.source.URL
		c.stopBackup()
		c.restartAll()
		c.moveBackup()
		if k := c.expectLacking("a", "newcomer")[0]; k.Place != was {
			t.Errorf("the writes are said to be at %q", k.Place)
		}

		c.callLacking(lackingCall{Settles: true})
		c.restartAll()
		c.expectLacking()
	})
}

func TestAFormerPlaceIsComparedOnceItIsBack(t *testing.T) {
	withAndWithoutEncryption(t, func(t *testing.T, c *cluster, b catalog.Backup) {
		a, whole, was := c.create("a"), c.create("whole"), c.source.URL
		c.configure(b)
		c.putAndShip(whole, "old")
		old := c.image()
		c.putAndShip(a, "lost")
		c.wait(shipInterval)
		c.setBucketUp(false)
		c.revert(old)
		c.apply(a, put("k", "new", 0))

		c.source.URL = t.TempDir()
		c.configure(b)
		c.expectLacking()
		check(t, os.Rename(was+".away", was))
		c.wait(leftBehindInterval)
		if k := c.expectLacking("a")[0]; k.Place != was || k.Uncertain {
			t.Errorf("it lacks %+v", k)
		}
	})
}

func TestWhatWasSettledAfterAMoveStaysSettled(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.loseWrites(catalog.Backup{})
		c.expectLacking("a", "newcomer")
		was := c.source.URL
		c.setBucketUp(false)
		c.moveBackup()
		c.expectLacking("a", "newcomer")
		c.callLacking(lackingCall{ops.LackingRequest{Keyspace: "a"}, true})
		check(t, os.Rename(was+".away", was))
		c.wait(leftBehindInterval)
		c.expectLacking("newcomer")
	})
}

func TestAMoveDoesNotBringBackWhatWasSettled(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		c.stopBackup()
		c.loseWrites(catalog.Backup{})
		c.expectLacking("a", "newcomer")
		c.callLacking(lackingCall{Settles: true})
		c.moveBackup()
		c.expectLacking()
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
		if k := c.expectLacking("")[0]; !k.Moved || k.Place != c.source.URL {
			t.Fatalf("it lacks %+v, and not what is at %s", k, c.source.URL)
		}

		c.configure(catalog.Backup{})
		c.expectLacking("a")
		c.callLacking(lackingCall{Settles: true})
		c.source.URL = first
		c.configure(catalog.Backup{})
		c.restartAll()
		c.expectLacking()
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
		c.wait(4 * shipInterval)
		isMove := func(k ops.Lacking) bool { return k.Moved && k.Place == between }
		if list := c.callLacking(lackingCall{}); !slices.ContainsFunc(list, isMove) {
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
		a, _ := c.nodes[1].host.View().Keyspace("a")
		c.apply(a, put("k", "last", 0))
		c.delete("a")
		c.moveBackup()
		c.wait(4 * shipInterval)
		between := c.source.URL
		c.source.URL = first
		c.setBucketUp(true)
		c.configure(catalog.Backup{})
		c.delete("late")

		for name, want := range map[string]string{"early": "", "paused": "stopped", "a": "--from " + between, "late": ""} {
			state, err := c.reader().Restore(t.Context(), name, Moment{})
			check(t, err)
			check(t, state.Close())
			if (state.Absence == nil) != (want == "") {
				t.Errorf("%s has the absence %+v, want %q", name, state.Absence, want)
			} else if want != "" && !strings.Contains(state.Absence.Describe(name), want) {
				t.Errorf("the warning lacks %q: %s", want, state.Absence.Describe(name))
			}
		}

		left, err := c.nodes[1].handleShowLeftLives(t.Context(), ops.None{})
		elsewhere := slices.DeleteFunc(left.Lives, func(l ops.LeftLife) bool { return l.AtPresentPlace })
		if err != nil || !left.KnowsAllPlaces || len(elsewhere) != 1 || elsewhere[0].Place.Place != between {
			t.Errorf("the lives at former places are %+v: %v", elsewhere, err)
		}
		c.expectLacking()
	})
}
