//go:build integration

package backup_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// warningOf runs a deletion, which must succeed, and returns its warning.
func (c *cluster) warningOf(at admintest.Admin, name string, how steward.Removal) string {
	c.t.Helper()
	warning, err := at.Lifecycle.Delete(c.t.Context(), name, how)
	check(c.t, err)
	return warning
}

// writeInOutage makes the keyspace "a", whose last write the backup lacks. The bucket stays down.
func (c *cluster) writeInOutage() (flotilla.GroupID, recordedState) {
	c.t.Helper()
	g := c.create("a")
	c.apply(g, put("k", "1", 0))
	c.configure(catalog.Backup{})
	c.setBucketUp(false)
	return g, c.apply(g, put("k", "2", 0))
}

// expectRevision is like expect for a keyspace that was retired, which changes its hash.
func (c *cluster) expectRevision(name string, m contents.Moment, want int64) {
	c.t.Helper()
	if got, err := c.restored(name, m); err != nil || got.revision != want {
		c.t.Errorf("%s at %+v: revision %d, %v; want %d", name, m, got.revision, err, want)
	}
}

func (c *cluster) expectKept(g flotilla.GroupID, kept bool) {
	c.t.Helper()
	for id, s := range c.nodes {
		if entry, _ := s.Host.View().FindGroup(g); entry.AwaitsBackup() != kept || entry.Deleted == kept {
			c.t.Fatalf("at node %d, keyspace %q is deleted: %v; want it kept: %v", id, entry.Name, entry.Deleted, kept)
		}
	}
}

func TestDeletionWaitsForTheBackup(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes int
		// mend ends the outage.
		mend func(*cluster, flotilla.GroupID)
	}{
		"the backup moves": {1, func(c *cluster, _ flotilla.GroupID) { c.moveBackup() }},
		"the node restarts": {1, func(c *cluster, _ flotilla.GroupID) {
			c.killAll()
			c.setBucketUp(true)
			c.startAll()
		}},
		"the leader fails": {3, func(c *cluster, g flotilla.GroupID) {
			c.kill(c.leader(g).Host.NodeID())
			c.setBucketUp(true)
		}},
		"all restart, and the backup moves": {3, func(c *cluster, _ flotilla.GroupID) {
			c.killAll()
			c.startAll()
			c.moveBackup()
		}},
		"the backup is stopped first": {1, func(c *cluster, g flotilla.GroupID) {
			check(c.t, c.nodes[1].Stopper.ForceStop(c.t.Context()))
			c.wait(3 * contents.ShipInterval)
			c.expectKept(g, true)
			c.moveBackup()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, tc.nodes, func(t *testing.T, c *cluster) {
				g, last := c.writeInOutage()
				s := c.leader(g)
				said := c.warningOf(admintest.Of(s.Host), "a", steward.Gently)
				if !strings.Contains(said, "revisions 3 to 3") || !strings.Contains(said, fmt.Sprint("a-deleted-", g)) {
					t.Errorf("the deletion says %q", said)
				}
				if err := c.write(s, g, put("k", "3", 0)); err != mvccwire.ErrRetired {
					t.Errorf("a write after the deletion: %v", err)
				}
				c.wait(ship.LateAfter + 2*contents.ShipInterval)
				c.expectKept(g, true)
				if !slices.Contains(c.findings(), "deletion_waits") {
					t.Errorf("the findings are %v", c.findings())
				}

				tc.mend(c, g)
				c.wait(6 * contents.ShipInterval)
				c.expectKept(g, false)
				c.expectRevision("a", contents.Moment{}, last.revision)
				if slices.Contains(c.findings(), "deletion_waits") {
					t.Error("the finding stays")
				}
			})
		})
	}
}

func TestMovedBackupTellsADeletedKeyspaceFromALaterOne(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, last := c.writeInOutage()
		c.warningOf(admintest.Of(c.nodes[1].Host), "a", steward.Gently)
		c.wait(2 * time.Second)
		between := time.Now()
		c.wait(2 * time.Second)
		later := c.apply(c.create("a"), put("other", "1", 0))

		c.moveBackup()
		c.wait(2 * contents.ShipInterval)
		c.expectKept(g, false)
		c.expect("a", contents.Moment{}, later)
		c.expectRevision("a", contents.Moment{Time: between}, last.revision)
		if _, faults := c.verify(); faults != nil {
			t.Error(faults)
		}
	})
}

func TestDeletionThatWaitedKeepsThePolicyInTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, admin := c.create("a"), admintest.Of(c.nodes[1].Host)
		check(t, admin.SetKeyspaceOpen(t.Context(), "a", true))
		c.configure(catalog.Backup{})
		c.setBucketUp(false)
		c.apply(g, put("k", "1", 0))
		c.warningOf(admin, "a", steward.Gently)
		c.setBucketUp(true)
		c.wait(4 * contents.ShipInterval)
		if policy, err := c.reader().Terms(t.Context(), "a", g); err != nil || !policy.Access.Open {
			t.Errorf("the policy is %+v, %v", policy, err)
		}
	})
}

func TestOnlyForceEndsTheWaitOfADeletion(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, _ := c.writeInOutage()
		admin, keptAs := admintest.Of(c.nodes[1].Host), fmt.Sprint("a-deleted-", g)
		c.warningOf(admin, "a", steward.Gently)
		for _, name := range []string{"a", keptAs} {
			if said := c.warningOf(admin, name, steward.Gently); !strings.Contains(said, "revisions 3 to 3") {
				t.Errorf("the repeated deletion of %s says %q", name, said)
			}
		}
		if admin.Lifecycle.Discard(t.Context(), g) == nil {
			t.Error("it is discarded")
		}
		c.expectKept(g, true)
		if said := c.warningOf(admin, keptAs, steward.Force); !strings.Contains(said, "revisions 3 to 3") {
			t.Errorf("the deletion says %q", said)
		}
		c.expectKept(g, false)
	})
}

func TestDeletionWithAHealthyBackupIsImmediateAndSilent(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		s := c.leader(g)
		check(t, c.write(s, g, put("k", "1", 0)))
		began := time.Now()
		said := c.warningOf(admintest.Of(s.Host), "a", steward.Gently)
		if entry, _ := s.Host.View().FindGroup(g); said != "" || !entry.Deleted || time.Since(began) > time.Second {
			t.Errorf("after %v it is deleted: %v, and says %q", time.Since(began), entry.Deleted, said)
		}
		c.expectRevision("a", contents.Moment{}, 2)
	})
}

func TestLagOfAKeyspaceWithoutAQuorum(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g, _ := c.writeInOutage()
		s := c.leader(g)
		for id := range c.nodes {
			if id != s.Host.NodeID() {
				c.kill(id)
			}
		}
		c.wait(2 * contents.ShipInterval)
		lag := s.Deletions.BackupLag(t.Context(), g)
		if !lag.NoQuorum || lag.Lacks == "" {
			t.Errorf("the lag is %+v", lag)
		}
	})
}

func TestRestoreOfTheClusterSaysHowToGetWhatWasSetAside(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		kept := c.createBackedUp("a")
		last := c.apply(kept, put("k", "kept", 0))
		keptAs, err := admintest.Of(c.nodes[1].Host).Lifecycle.SetAside(t.Context(), "a")
		check(t, err)
		c.wait(2 * contents.ShipInterval)
		// The next keyspace of the name has that revision too.
		next := c.create("a")
		c.wait(2 * contents.ShipInterval)
		c.apply(next, put("k", "next", 0))
		c.wait(2 * contents.ShipInterval)

		cluster, err := c.reader().Saved(t.Context(), time.Time{})
		check(t, err)
		notes := strings.Join(cluster.Notes, "\n")
		if !strings.Contains(notes, fmt.Sprint(" --group ", kept, " --as ")) || !strings.Contains(notes, keptAs) {
			t.Fatalf("the notes are %q", notes)
		}
		got, err := c.reader().RestoreNamesake(t.Context(), "a", kept, contents.Moment{})
		check(t, err)
		defer got.Close()
		if got.Group == next || got.Revision != last.revision {
			t.Errorf("the advice gives group %d at revision %d", got.Group, got.Revision)
		}
	})
}

func TestDeletionUploadsWhatAStaleLocationLacks(t *testing.T) {
	for name, isEmpty := range map[string]bool{"a stale copy": false, "a copy without the keyspace": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.configure(catalog.Backup{})
				stale := filepath.Join(c.Dir, "stale")
				if isEmpty {
					check(t, os.CopyFS(stale, os.DirFS(c.source.URL)))
				}
				g := c.create("a")
				c.wait(2 * contents.ShipInterval)
				if !isEmpty {
					check(t, os.CopyFS(stale, os.DirFS(c.source.URL)))
				}
				last := c.apply(g, put("k", "1", 0))
				c.wait(2 * contents.ShipInterval)
				c.setBucketUp(false)
				check(t, os.Rename(stale, c.source.URL))

				c.warningOf(admintest.Of(c.nodes[1].Host), "a", steward.Gently)
				c.wait(4 * contents.ShipInterval)
				c.expectKept(g, false)
				c.expectRevision("a", contents.Moment{}, last.revision)
			})
		})
	}
}

func TestRestartDoesNotShortenTheLagOfAFailingBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "1", 0))
		c.wait(progress.StoreInterval + 2*contents.ShipInterval)
		c.setBucketUp(false)
		c.apply(g, put("k", "2", 0))
		c.wait(ship.LateAfter)
		c.killAll()
		c.startAll()
		c.wait(3 * contents.ShipInterval)
		if status := c.leader(g).Reporter.KeyspaceStatus(g); !ship.IsOverdue(status) {
			t.Errorf("the status is %+v", status)
		}
	})
}

func TestWaitingDeletionsKeepTheirOrderWhateverTheClockSays(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		earlier, _ := c.writeInOutage()
		// The clock was a day ahead at the first deletion.
		deletion := catalog.SetAside{ID: earlier, Name: "a", NewName: "a" + catalog.DeletedSuffix(earlier)}
		deletion.Until = time.Now().Add(24 * time.Hour).Unix()
		_, err := c.probe.ProposeMeta(ctx, deletion.Append(nil))
		check(t, err)
		later := c.create("a")
		last := c.apply(later, put("k", "later", 0))
		c.delete("a")
		c.moveBackup()
		c.wait(6 * contents.ShipInterval)
		c.expectKept(earlier, false)
		c.expectKept(later, false)

		a, err := c.reader().Stored().ReadAccount(ctx, contents.Question{Names: []string{"a"}})
		check(t, err)
		for i := range a.ByID()[records.HistoryID{Name: "a", Group: earlier}].Pieces {
			a.ByID()[records.HistoryID{Name: "a", Group: earlier}].Pieces[i].First += contents.DayMillis
		}
		check(t, a.SortByOwner(ctx, a.Histories))
		if got := a.Histories[1].ID().Group; got != later {
			t.Errorf("group %d is the last holder, want %d", got, later)
		}
		c.expectRevision("a", contents.Moment{}, last.revision)
	})
}
