package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/admin/ops"
	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/snapshotstream/archive"
)

// readers are the ways to read the latest state of the backup. Each fails if it finds a loss.
var readers = map[string]func(ctx context.Context, r *Reader, g wire.GroupID) error{
	"verify": func(ctx context.Context, r *Reader, _ wire.GroupID) (faults error) {
		err := r.Verify(ctx, "", nil, func(v Verdict) { faults = errors.Join(faults, v.Err) })
		return errors.Join(err, faults)
	},
	"restore": func(ctx context.Context, r *Reader, _ wire.GroupID) error {
		s, err := r.Restore(ctx, "a", Moment{})
		if err != nil {
			return err
		}
		return s.Close()
	},
	"recovery": func(ctx context.Context, r *Reader, g wire.GroupID) error {
		copies := []ops.BackupCopy{{Name: "a", Group: g}}
		return r.RestoreCopies(ctx, copies, func(int, *State, int64) error { return nil })[0]
	},
	"assemble": func(ctx context.Context, r *Reader, _ wire.GroupID) error {
		_, err := r.Assemble(ctx, filepath.Join(r.tempDir, "all"), archive.Replace, "", nil)
		return err
	},
	"dry run": func(ctx context.Context, r *Reader, _ wire.GroupID) error {
		all, err := r.Saved(saved.Thorough(ctx), time.Time{})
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
			return fmt.Errorf("%w: %q", ErrNoMoment, faults)
		}
		return nil
	},
}

// expectLoss checks that exactly the named readers find a loss, or all if none is named.
func (c *cluster) expectLoss(g wire.GroupID, lost bool, by ...string) {
	c.t.Helper()
	for name, read := range readers {
		want := lost && (len(by) == 0 || slices.Contains(by, name))
		if err := read(c.t.Context(), c.reader(), g); (err != nil) != want || IsUnsound(err) != want {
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

func (c *cluster) audit() { check(c.t, c.nodes[1].audit(c.t.Context(), c.openTarget())) }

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
		key, err := putPart(t.Context(), to.bucket, to.lifeID, storedInventory{})
		check(t, err)
		check(t, os.Truncate(filepath.Join(c.source.URL, key), 50))
		c.expectLoss(g, true)
	})
}

func TestAuditForgetsNoLoss(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.putAndShip(c.createBackedUp("a"), "of an earlier keyspace")
		c.delete("a")
		g := c.create("a")
		c.wait(2 * shipInterval)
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
			c.wait(2 * shipInterval)
			c.sort()
		})
		s, to := c.nodes[1], c.openTarget()
		c.killAll()
		for _, file := range []string{c.files("groups/1/*")[0], slices.Max(newest)} {
			check(t, os.Rename(file, file+".away"))
			c.expectLoss(g, true, "verify", "assemble", "dry run")
			check(t, os.Rename(file+".away", file))
			c.expectLoss(g, false)
		}

		// An audit that comes before the catalog is saved again must keep the proof.
		c.remove(newest...)
		a, err := c.reader().readAccount(t.Context(), aboutGroups)
		check(t, err)
		run := &auditRun{view: s.host.View(), stored: map[wire.GroupID]bool{}, ends: map[historyID]listedEnd{}}
		run.ends[historyID{}] = a.groups[wire.MetadataGroup].end()
		next := newInventory()
		run.rememberLost(to.lifeID, next, a.recorded)
		if got, want := next.end(historyID{}), a.recorded.end(historyID{}); got != want {
			t.Errorf("the next inventory has the catalog up to %d, want %d", got, want)
		}
	})
}

func TestRolledBackInventoryHidesNothing(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.sort()
		var want recordedState
		// Keep the older parts, with their stamps, and remove the later ones.
		later := c.added("inventory/*", func() {
			want = c.putAndShip(g, "v")
			to := c.openTarget()
			packs, err := listPacks(t.Context(), to.bucket, to.lifeID)
			check(t, err)
			_, err = (&batch{limit: maxSpoolBytes}).sort(t.Context(), to, c.dir, packs)
			check(t, err)
		})
		c.killAll()
		c.remove(later...)
		c.expect("a", Moment{}, want)
		c.expectLoss(g, false)

		// Version 0.6 does not note the last part, so only a listing shows what a restore misses.
		c.remove(c.files("digests/inventory")...)
		c.expectLoss(g, true, "verify")
		c.remove(c.files("inventory")...)
		c.expect("a", Moment{}, want)
		c.expectLoss(g, false)
	})
}

func TestRestoreOutlastsTheSnapshotOfItsPlan(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		p, err := c.reader().planCluster(t.Context(), time.Time{}, nil)
		check(t, err)
		restore := func() {
			t.Helper()
			state, err := p.openSnapshot(t.Context(), p.snapshots[1])
			check(t, err)
			check(t, state.Write(io.Discard))
		}
		c.remove(c.files("groups/1/*")...)
		restore()

		// A snapshot that is too large to hold is replaced by the next.
		clear(p.held)
		c.saveAgain()
		restore()
	})
}

// interruptedBucket calls interrupt before one of its requests.
type interruptedBucket struct {
	bucket.Bucket
	left      *atomic.Int64
	interrupt func()
}

func (b interruptedBucket) count() {
	if b.left.Add(-1) == -1 {
		b.interrupt()
	}
}

func (b interruptedBucket) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	b.count()
	return b.Bucket.Get(ctx, key, offset, length)
}

func (b interruptedBucket) List(ctx context.Context, folder string) iter.Seq2[bucket.Object, error] {
	b.count()
	return b.Bucket.List(ctx, folder)
}

func TestReaderFindsThePackThatAPurgeHasRewritten(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		gone := c.create("gone")
		c.createBackedUp("a") // Both bases are in one pack.
		c.killAll()

		// The first request lists the packs, and the second reads an index.
		r, left := c.reader(), new(atomic.Int64)
		left.Store(1)
		r.bucket = interruptedBucket{r.bucket, left, func() {
			_, err := c.reader().Purge(t.Context(), []wire.GroupID{gone})
			check(t, err)
		}}
		histories, err := r.historiesFor(t.Context(), "a", wholeHistory)
		if err != nil || len(histories) != 1 {
			t.Errorf("keyspace a has %d histories: %v", len(histories), err)
		}
	})
}
