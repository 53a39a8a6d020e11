//go:build integration

package backup_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
)

// saveAgain saves the catalog and the group of kv, audits them, and returns the new files.
func (c *cluster) saveAgain() (files []string) {
	s, to := c.nodes[1], c.openTarget()
	for id := range wire.GroupID(2) {
		key, err := s.Saver.SaveGroup(c.t.Context(), to, id)
		check(c.t, err)
		files = append(files, filepath.Join(c.source.URL, key))
	}
	check(c.t, s.Auditor.Audit(c.t.Context(), to))
	return files
}

// expectLostSnapshots checks that all readers report the loss of the newest snapshots, or none.
func (c *cluster) expectLostSnapshots(keyspace wire.GroupID, forks []catalog.Fork, lost bool) {
	c.t.Helper()
	ctx := c.t.Context()
	_, catalogErr := c.reader().NewestCatalog(ctx)
	_, termsErr := c.reader().Terms(ctx, "a", keyspace)
	for _, err := range []error{catalogErr, termsErr} {
		if errors.Is(err, contents.ErrSnapshotLost) != lost || contents.IsUnsound(err) != (err != nil) {
			c.t.Errorf("reading the catalog: %v", err)
		}
	}
	for _, at := range []time.Time{{}, time.Now()} {
		all, err := c.reader().Saved(ctx, at)
		check(c.t, err)
		if kv := all.Groups[1]; (all.Faults != nil) != lost || (kv.Fault != "") != lost || kv.Open == nil {
			c.t.Errorf("at %v the faults are %q, and kv is %+v", at, all.Faults, kv)
		}
	}
	found, err := c.nodes[1].Reconciler.FindLostChanges(ctx, c.openTarget(), c.nodes[1].Host.View(), forks)
	if err != nil || (found != "") != lost {
		c.t.Errorf("the lost changes are %q: %v", found, err)
	}
}

func TestLostSnapshotsCountAsDamaged(t *testing.T) {
	for proof, without := range map[string]string{"the inventory": "whole", "the watermarks": "inventory"} {
		t.Run(proof, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				forkHere := func() []catalog.Fork {
					newest, _, err := c.reader().Stored().NewestSnapshot(t.Context(), wire.MetadataGroup)
					check(t, err)
					return []catalog.Fork{{Shared: newest.To}}
				}
				early, earlyFork := time.Now(), forkHere()
				c.wait(time.Second)
				newest := c.saveAgain()
				check(t, os.RemoveAll(c.files(without)[0]))
				c.expectLostSnapshots(g, forkHere(), false)

				for _, file := range newest {
					check(t, os.Remove(file))
				}
				c.expectLostSnapshots(g, earlyFork, true)

				// An earlier moment needs the newest revocations, but not the newest state of kv.
				all, err := c.reader().Saved(t.Context(), early)
				check(t, err)
				if len(all.Faults) != 1 || all.Groups[1].Fault != "" {
					t.Errorf("the faults are %q and %q", all.Faults, all.Groups[1].Fault)
				}

				c.saveAgain()
				c.expectLostSnapshots(g, forkHere(), false)
			})
		})
	}
}

func TestCatalogUnderALowerKeyIsNoLoss(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, s := c.createBackedUp("a"), c.nodes[1]
		c.saveAgain()
		c.wait(time.Second)
		s.Positions.Reset(s.Positions.SyncSeries()) // as after a crash
		c.saveAgain()
		c.expectLostSnapshots(g, nil, false)
	})
}
