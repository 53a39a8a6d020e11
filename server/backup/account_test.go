//go:build integration

package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	testprobe "flotilla/internal/host/probe"
	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// readers are the ways to read the latest state of the backup. Each fails if it finds a loss.
var readers = map[string]func(ctx context.Context, r *backup.Reader, g wire.GroupID) error{
	"verify": func(ctx context.Context, r *backup.Reader, _ wire.GroupID) (faults error) {
		err := r.Verify(ctx, "", nil, func(v read.Verdict) { faults = errors.Join(faults, v.Err) })
		return errors.Join(err, faults)
	},
	"restore": func(ctx context.Context, r *backup.Reader, _ wire.GroupID) error {
		s, err := r.Restore(ctx, "a", contents.Moment{})
		if err != nil {
			return err
		}
		return s.Close()
	},
	"recovery": func(ctx context.Context, r *backup.Reader, g wire.GroupID) error {
		copies := []ops.BackupCopy{{Name: "a", Group: g}}
		return r.RestoreCopies(ctx, copies, func(int, *backup.State, int64) error { return nil })[0]
	},
	"cluster restore": func(ctx context.Context, r *backup.Reader, _ wire.GroupID) error {
		got, err := readCluster(ctx, r, time.Time{})
		if errors.Is(err, errPartialRestore) {
			return fmt.Errorf("%w: %q", contents.ErrNoMoment, got.faults)
		}
		return err
	},
	"dry run": func(ctx context.Context, r *backup.Reader, _ wire.GroupID) error {
		all, err := thorough(r).Saved(ctx, time.Time{})
		if err != nil {
			return err
		}
		faults := all.Faults
		for _, g := range all.Groups {
			if g.Fault != "" || g.NewName != "" {
				faults = append(faults, g.Fault+g.NewName)
			}
		}
		if len(faults) > 0 {
			return fmt.Errorf("%w: %q", contents.ErrNoMoment, faults)
		}
		return nil
	},
}

// expectLoss checks that exactly the named readers find a loss, or all if none is named.
func (c *cluster) expectLoss(g wire.GroupID, lost bool, by ...string) {
	c.t.Helper()
	for name, read := range readers {
		want := lost && (len(by) == 0 || slices.Contains(by, name))
		if err := read(c.t.Context(), c.reader(), g); (err != nil) != want || contents.IsUnsound(err) != want {
			c.t.Errorf("%s gives %v; a loss is expected: %t", name, err, want)
		}
	}
}

// added calls do, and returns the files that match a pattern since.
func (c *cluster) added(pattern string, do func()) []string {
	before := c.files(pattern)
	do()
	return slices.DeleteFunc(c.files(pattern), func(file string) bool { return slices.Contains(before, file) })
}

func TestEveryInventoryProvesALostEnd(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.sort()
		newest := c.added("keyspaces/a/*/*", func() {
			c.putAndShip(g, "v")
			c.sort()
		})
		to := c.openTarget()
		c.killAll()
		c.expectLoss(g, false)
		c.remove(newest...)
		c.expectLoss(g, true)

		c.restampInventory()
		c.expectLoss(g, true)

		// One damaged part takes nothing from the others.
		key := records.NewPartKey(to.TimelineID)
		check(t, contents.PutPart(t.Context(), to.Bucket, to.TimelineID, key, records.InventoryPart{}))
		check(t, os.Truncate(filepath.Join(c.source.URL, key), 50))
		c.expectLoss(g, true)
	})
}

func TestAuditForgetsNoLoss(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.putAndShip(c.createBackedUp("a"), "of an earlier keyspace")
		c.delete("a")
		g := c.create("a")
		c.wait(2 * contents.ShipInterval)
		c.sort()
		newest := c.added("keyspaces/a/*/*", func() {
			c.putAndShip(g, "v")
			c.delete("a")
			c.remove(c.files("whole")...)
			c.sort()
		})

		// The nodes cannot ship a deleted keyspace again, and no longer know how far it went.
		for _, lost := range [][]string{newest, {filepath.Dir(newest[0])}} {
			c.remove(lost...)
			for range 3 {
				c.expectLoss(g, true, "verify", "restore", "recovery")
				c.audit()
			}
		}

		groups, err := c.reader().Groups(t.Context(), "a")
		check(t, err)
		_, err = c.reader().Purge(t.Context(), groups)
		check(t, err)
		c.audit()
		check(t, readers["verify"](t.Context(), c.reader(), g))
	})
}

func TestVerifyFindsLostSnapshots(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		newest := c.added("groups/0/*", func() {
			c.create("b")
			c.wait(2 * contents.ShipInterval)
			c.sort()
		})
		s, to := c.nodes[1], c.openTarget()
		c.killAll()
		for _, file := range []string{c.files("groups/1/*")[0], slices.Max(newest)} {
			check(t, os.Rename(file, file+".away"))
			c.expectLoss(g, true, "verify", "cluster restore", "dry run")
			check(t, os.Rename(file+".away", file))
			c.expectLoss(g, false)
		}

		// An audit that comes before the catalog is saved again must keep the proof.
		c.remove(newest...)
		var faults error
		check(t, c.reader().Verify(t.Context(), "a", nil, func(v read.Verdict) { faults = errors.Join(faults, v.Err) }))
		if !errors.Is(faults, contents.ErrSnapshotLost) {
			t.Errorf("the verification of one keyspace finds %v", faults)
		}
		a, err := c.reader().Stored().ReadAccount(t.Context(), contents.AboutGroups)
		check(t, err)
		run := &ship.AuditRun{View: s.Host.View(), Stored: map[wire.GroupID]bool{}, Ends: map[records.HistoryID]contents.ListedEnd{}}
		run.Ends[records.HistoryID{}] = a.Groups[wire.MetadataGroup].End()
		next := contents.NewInventory()
		check(t, run.RememberLost(t.Context(), to.Reader(), next, a.Recorded))
		if got, want := next.End(records.HistoryID{}), a.Recorded.End(records.HistoryID{}); got != want {
			t.Errorf("the next inventory has the catalog up to %d, want %d", got, want)
		}
	})
}

func TestLatestStateNeedsNoSnapshotOfADeletedGroup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		ctx, s := t.Context(), c.nodes[1]
		kv, _ := s.Host.View().FindGroup(1)
		id, err := s.Host.Admin().CreateGroup(ctx, kv.Kind, nil)
		check(t, err)
		c.wait(2 * contents.ShipInterval)
		newest, err := s.Saver.SaveGroup(ctx, c.openTarget(), id)
		check(t, err)
		check(t, s.Host.Admin().DeleteGroup(ctx, id))
		c.wait(2 * contents.ShipInterval)
		c.killAll()

		check(t, os.Truncate(filepath.Join(c.source.URL, newest), 10))
		c.expectLoss(g, true, "verify")
		check(t, c.reader().VerifyLatest(ctx, "", nil, func(v read.Verdict) { check(t, v.Err) }))
	})
}

// sortAndLoseThePart sorts the packs, and leaves the inventory as it was before, with its stamps.
func (c *cluster) sortAndLoseThePart() {
	c.remove(c.added("inventory/*", func() {
		to := c.openTarget()
		packs, err := contents.ListPacks(c.t.Context(), to.Bucket, to.TimelineID)
		check(c.t, err)
		_, err = (&ship.Batch{Limit: ship.MaxSpoolBytes}).Sort(c.t.Context(), to, c.Dir, packs)
		check(c.t, err)
	})...)
}

func TestNextSortingDoesNotHideALostPart(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		busy, idle := c.create("busy"), c.createBackedUp("a")
		c.sort()
		want := c.putAndShip(idle, "v")
		c.sortAndLoseThePart()
		c.putAndShip(busy, "v")
		c.sort()
		c.expect("a", contents.Moment{}, want)
	})
}

func TestDeletedKeyspaceIsLostUntilItWouldHaveExpired(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.delete("a")
		c.sort()
		s, to := c.nodes[1], c.openTarget()
		c.killAll()

		// The marker of the deletion is known only from its intent.
		_, err := c.retainAt(s, to, ship.RetentionTime{Wall: time.Now(), Slowest: time.Now()})
		check(t, err)
		c.remove(c.files("keyspaces/a")...)
		if err := readers["verify"](t.Context(), c.reader(), g); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("within the retention period, verify finds %v", err)
		}
		c.wait(to.Keep())
		check(t, readers["verify"](t.Context(), c.reader(), g))
	})
}

func TestRolledBackInventoryHidesNothing(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.sort()
		want := c.putAndShip(g, "v")
		c.sortAndLoseThePart()
		c.killAll()
		c.expect("a", contents.Moment{}, want)
		c.expectLoss(g, false)

		// Version 0.6 does not note the last part, so only a listing shows what a restore misses.
		c.remove(c.files("digests/inventory")...)
		c.expectLoss(g, true, "verify")
		c.restampInventory()
		c.expect("a", contents.Moment{}, want)
		c.expectLoss(g, false)
	})
}

func TestRestoreOutlastsTheSnapshotOfItsPlan(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		p, err := c.reader().ClusterRestore().PlanCluster(t.Context(), time.Time{}, nil)
		check(t, err)
		restore := func() {
			t.Helper()
			state, err := p.OpenSnapshot(t.Context(), p.Snapshots[1])
			check(t, err)
			check(t, state.Write(io.Discard))
		}
		c.remove(c.files("groups/1/*")...)
		restore()

		// A snapshot that is too large to hold is replaced by the next.
		clear(p.Held)
		c.saveAgain()
		restore()
	})
}

func TestReaderFindsThePackThatAPurgeHasRewritten(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		gone := c.create("gone")
		c.createBackedUp("a") // Both bases are in one pack.
		c.killAll()

		// The purge falls between the listing of the packs and the download of an index.
		r, purged := c.reader(), false
		ctx := testprobe.WithBucketHook(t.Context(), func(key string) {
			if _, isPack := records.PackTime(key); isPack && !purged {
				purged = true
				_, err := c.reader().Purge(t.Context(), []wire.GroupID{gone})
				check(t, err)
			}
		})
		histories, err := r.Stored().HistoriesFor(ctx, "a", contents.WholeHistory)
		if err != nil || len(histories) != 1 {
			t.Errorf("keyspace a has %d histories: %v", len(histories), err)
		}
	})
}

func TestVerifyFindsNoGapBesideADeletion(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		r, done := c.reader(), false
		// After the packs are listed, a new one arrives, and then the keyspace is deleted.
		ctx := testprobe.WithBucketHook(t.Context(), func(key string) {
			if key == records.KeyspacesFolder(r.Stored().TimelineID, "") && !done {
				done = true
				c.putAndShip(g, "in a new pack")
				c.setBucketUp(false)
				c.apply(g, put("k", "before the deletion", 0))
				c.delete("a")
				c.setBucketUp(true)
				c.wait(4 * contents.ShipInterval)
			}
		})
		if err := readers["verify"](ctx, r, g); err != nil || !done {
			t.Errorf("verify finds %v; the keyspace was deleted: %t", err, done)
		}
	})
}

func TestMomentOfALostKeyspaceIsNotThatOfTheOneBefore(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.delete("a")
		g, s := c.create("a"), c.nodes[1]
		c.wait(contents.ShipInterval)
		early := c.putAndShip(g, "before the last base")
		c.sort()
		c.putAndShip(g, "v")
		at, _, _ := s.Positions.Position(g)
		s.Packer.BeginBase(c.openTarget(), s.Keyspaces.Store().Lookup(g), at, ship.KeepPosition)
		c.wait(contents.ShipInterval)
		c.sort()
		c.killAll()

		c.remove(c.files(fmt.Sprint("keyspaces/a/", g))...)
		if _, err := c.restored("a", contents.Moment{Time: early.time}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("the restore gives %v", err)
		}
	})
}

// A keyspace that is created again has the same revisions as the one before it.
func TestLostRevisionIsNotThatOfTheKeyspaceBefore(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		earlier := c.createBackedUp("a")
		var beyond recordedState
		for range 4 {
			beyond = c.putAndShip(earlier, "of the earlier keyspace")
		}
		c.delete("a")
		g := c.create("a")
		c.wait(2 * contents.ShipInterval)
		c.putAndShip(g, "v")
		c.sort()
		folder := fmt.Sprint("keyspaces/a/", g)
		var last recordedState
		end := c.added(folder+"/*", func() {
			last = c.putAndShip(g, "last")
			c.sort()
		})
		c.killAll()
		c.expect("a", contents.Moment{Revision: beyond.revision}, beyond)

		for _, loss := range []struct {
			files    []string
			revision int64
		}{
			{c.files(folder + "/base-*"), 1},
			{end, last.revision},
		} {
			away := loss.files[0] + ".away"
			check(t, os.Rename(loss.files[0], away))
			if _, err := c.restored("a", contents.Moment{Revision: loss.revision}); !errors.Is(err, contents.ErrNoMoment) {
				t.Errorf("without %s, the restore of revision %d gives %v", loss.files[0], loss.revision, err)
			}
			c.expect("a", contents.Moment{Time: beyond.time}, beyond)
			check(t, os.Rename(away, loss.files[0]))
		}

		// The records of a keyspace that has lost everything go back only to its last base.
		c.startAll()
		c.configure(catalog.Backup{Series: 1})
		c.wait(2 * contents.ShipInterval)
		c.sort()
		c.killAll()
		c.remove(c.files(folder)...)
		if _, err := c.restored("a", contents.Moment{Revision: 2}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("without all objects, the restore gives %v", err)
		}
	})
}

// withholdingBucket fails every download of one object.
type withholdingBucket struct {
	bucket.Bucket
	key string
}

func (b withholdingBucket) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	if key == b.key {
		return nil, io.ErrClosedPipe
	}
	return b.Bucket.Get(ctx, key, offset, length)
}

func TestAuditKeepsAPartThatItCouldNotRead(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		to := c.openTarget()
		parts, err := contents.ListInventory(t.Context(), to.Bucket, to.TimelineID)
		check(t, err)
		to.Bucket = withholdingBucket{to.Bucket, parts[0].Key}
		check(t, c.nodes[1].Auditor.Audit(t.Context(), to))
		_, err = os.Stat(filepath.Join(c.source.URL, parts[0].Key))
		check(t, err)
	})
}

// An audit judges only the keyspaces that exist, and the inventory has no packs.
func TestAuditRecordsTheLastPackOfADeletedKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.sort()
		last := c.added("packs/*", func() {
			c.putAndShip(g, "last")
			// An orderly deletion would save the last revision, which shows the loss too.
			check(t, admintest.Of(c.nodes[1].Host).ForceDeleteKeyspace(t.Context(), "a"))
			c.wait(2 * contents.ShipInterval)
		})
		// A forced deletion need not leave a watermark.
		c.remove(c.files("whole/*")...)
		c.audit()
		c.killAll()
		_, err := c.restored("a", contents.Moment{})
		check(t, err)

		c.remove(last...)
		if got, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("without its last pack, the keyspace is restored as %+v: %v", got, err)
		}
	})
}
