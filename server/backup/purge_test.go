package backup_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"flotilla"
	"flotilla/internal/admin/ops"
	testprobe "flotilla/internal/host/probe"
	"flotilla/server/backup/internal/contents"
)

// deleteAudited returns a keyspace that was deleted after an audit, and another that goes on.
func (c *cluster) deleteAudited() (deleted, kept flotilla.GroupID) {
	kept = c.create("kept")
	deleted = c.createBackedUp("a")
	c.apply(deleted, put("k", "v", 0))
	c.wait(2 * contents.ShipInterval)
	c.sort()
	c.auditNow()
	check(c.t, c.nodes[1].Host.Admin().DeleteKeyspace(c.t.Context(), "a"))
	c.wait(2 * contents.ShipInterval)
	return deleted, kept
}

// Survivors that have missed the deletion compare their replica with the backup.
func TestRecoveryExpectsNothingOfAPurgedKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		deleted, kept := c.deleteAudited()
		timelines, err := contents.Timelines(t.Context(), c.source.Location)
		check(t, err)
		r := c.reader()
		_, err = r.Purge(t.Context(), []flotilla.GroupID{deleted})
		check(t, err)

		marks, _, err := contents.ReadWatermarks(t.Context(), r.Stored().Bucket, r.Stored().TimelineID)
		check(t, err)
		if marks[deleted].To != 0 || marks[kept].Seen == 0 {
			t.Errorf("after the purge of group %d, the watermarks are %+v", deleted, marks)
		}
		result, err := c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, []ops.Remains{{Group: deleted, Keyspace: "a"}})
		check(t, err)
		if found := result.Copies[deleted]; found.Ahead {
			t.Errorf("a recovery would wait for %+v", found)
		}
		if after, err := contents.Timelines(t.Context(), c.source.Location); err != nil || after[0].Last.After(timelines[0].Last) {
			t.Errorf("the purge counts as a write to the life: %+v, %v", after, err)
		}
	})
}

// A purge that has deleted the last object cannot be repeated, since the name is then unknown.
func TestInterruptedPurgeLeavesNoRecordOfALoss(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		deleted, _ := c.deleteAudited()
		c.sort() // The seal of the deletion is in a pack.
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		ctx = testprobe.WithBucketHook(ctx, func(string) {
			if len(c.files("keyspaces/a/*/*")) == 0 {
				interrupt()
			}
		})
		if _, err := c.reader().Purge(ctx, []flotilla.GroupID{deleted}); err == nil {
			t.Fatal("the purge was not interrupted")
		}
		if _, faults := c.verify(); faults != nil {
			t.Error(faults)
		}
	})
}

// The file of an interrupted upload may be a pack with the data of any keyspace.
func TestPurgeRemovesInterruptedUploads(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		deleted, _ := c.deleteAudited()
		left := filepath.Join(c.source.URL, ".partial", "left")
		check(t, os.WriteFile(left, []byte("k"), 0o600))
		_, err := c.reader().Purge(t.Context(), []flotilla.GroupID{deleted})
		check(t, err)
		if _, err := os.Stat(left); err == nil {
			t.Error("the file is still there")
		}
	})
}
