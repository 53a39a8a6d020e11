package library_test

import (
	"errors"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/quictransport/quictest"
)

func TestRestoreGivesOutNoIDAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 3, withShards())
		var given []flotilla.GroupID
		create := func(when string) {
			t.Helper()
			ids, err := c.Node(c.Leader(0)).Admin().CreateGroups(t.Context(), "shard", 2)
			check(t, err)
			if len(given) > 0 && ids[0] <= slices.Max(given) || ids[1] >= 1<<53 {
				t.Fatalf("%s, the cluster picks %v after %v", when, ids, given)
			}
			given = append(given, ids...)
			add(t, c.Node(1), ids[0], 1)
		}

		older := c.Backup()
		create("at first")
		c.Restore(older)
		create("after a restore")
		newer := c.Backup()
		create("after a second backup")
		c.Restore(older)
		create("after a second restore of one archive")
		c.Restore(newer)
		create("after the restore of a restored cluster")

		c.Wipe(2)
		c.Wipe(3)
		c.Restart(2)
		c.Restart(3)
		time.Sleep(2 * time.Second)
		check(t, c.Node(1).GiveUpDisks(t.Context(), 2, 3))
		c.Node(2)
		c.Node(3)
		time.Sleep(2 * time.Second)
		create("after a recovery")
		c.Restore(older)
		create("after the restore of an older archive")
	})
}

func TestEnsureGroupAfterARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		ensure := func(id flotilla.GroupID) error {
			return c.Node(1).Admin().EnsureGroup(t.Context(), id, "shard", nil)
		}
		const deleted, saved, lost, unused = 2, 5, 7, 3
		check(t, errors.Join(ensure(deleted), ensure(saved)))
		check(t, c.Node(1).Admin().DeleteGroup(t.Context(), deleted))
		add(t, c.Node(1), saved, 10)
		backup := c.Backup()
		before, _ := c.Node(1).Replica(saved)
		check(t, ensure(lost))
		add(t, c.Node(1), lost, 10)

		c.Restore(backup)
		if row, _ := c.Node(1).View().FindGroup(saved); row.SavedIndex != before.Applied {
			t.Errorf("the catalog has the saved index %d, want %d", row.SavedIndex, before.Applied)
		}
		c.Restore(c.Backup())
		for id, want := range map[flotilla.GroupID]uint64{saved: 11, lost: 1, unused: 1} {
			check(t, ensure(id))
			if got := add(t, c.Node(1), id, 1); got != want {
				t.Errorf("group %d counts %d, want %d", id, got, want)
			}
		}
		if err := ensure(deleted); flotilla.CodeOf(err) != flotilla.CodeConflict {
			t.Errorf("an id that the archive has as deleted: %v", err)
		}
	})
}

func TestReaderOfCommandsNoticesARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		var seen []flotilla.Index
		write := func() {
			for range 5 {
				r, err := propose(c.Node(1), 1, "1")
				check(t, err)
				seen = append(seen, r.Index)
			}
		}
		restore := func(archive string) {
			t.Helper()
			c.Restore(archive)
			old := slices.Clone(seen)
			write()
			g, last := c.Node(1).Group(1), seen[len(seen)-1]
			for _, after := range old {
				if commands, _, err := g.Commands(after, last, 1<<20); !errors.Is(err, flotilla.ErrCompacted) {
					t.Fatalf("after the old index %d: %d commands, %v", after, len(commands), err)
				}
			}
			if commands, _, err := g.Commands(seen[len(old)], last, 1<<20); len(commands) != 4 || err != nil {
				t.Fatalf("after a new index: %d commands, %v", len(commands), err)
			}
		}

		write()
		older := c.Backup()
		write()
		restore(older)
		newer := c.Backup()
		write()
		restore(newer)
		restore(older)
		restore(older)
	})
}

func TestBumpTimeOfAnEarlierRestoreIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		cfg := flotilla.RestoreConfig{
			Archive: c.Backup(), Dir: c.Dir(1), CADir: filepath.Join(c.Dir(1), "..", "ca"), NodeID: 1,
			Nodes: map[flotilla.NodeID]string{1: c.Node(1).Addr()}, BumpTime: time.Now().Add(time.Second),
		}
		// A restore may be repeated as long as its node has not run.
		for range 2 {
			c.Wipe(1)
			_, err := flotilla.Restore(t.Context(), cfg)
			check(t, err)
		}
		network := quictest.NewNetwork(0)
		defer network.Close()
		nodeConfig := withShards()
		nodeConfig.Dir, nodeConfig.CADir, nodeConfig.Conn = cfg.Dir, cfg.CADir, network.Listen(t, cfg.Nodes[1])
		node, err := flotilla.Open(t.Context(), nodeConfig)
		check(t, err)
		check(t, errors.Join(node.WaitReady(t.Context()), node.Kill()))

		c.Wipe(1)
		if _, err := flotilla.Restore(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "new BumpTime") {
			t.Fatalf("the same restore after its cluster has run: %v", err)
		}
		cfg.BumpTime = cfg.BumpTime.Add(time.Minute)
		_, err = flotilla.Restore(t.Context(), cfg)
		check(t, err)
	})
}

func TestRestoredReplicaTellsALagFromAnotherRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		c.Restore(c.Backup())
		add(t, c.Node(1), 1, 1)
		g := c.Node(1).Group(1)
		end, _, err := g.LogEnd()
		check(t, err)
		if _, _, err := g.Commands(end+100, math.MaxInt64, 1<<20); err != nil {
			t.Errorf("an index that another replica may have reached: %v", err)
		}
		anHourAhead := end + flotilla.Index(time.Hour.Microseconds())
		if _, _, err := g.Commands(anHourAhead, math.MaxInt64, 1<<20); !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("an index from a restore with a later time: %v, want ErrCompacted", err)
		}
	})
}

func TestIndexBeyondALostGroupsNamesakeIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		backup := c.Backup()
		check(t, c.Node(1).Admin().EnsureGroup(t.Context(), 7, "shard", nil))
		for range 10 {
			add(t, c.Node(1), 7, 1)
		}
		_, seen, err := c.Node(1).Group(7).Commands(0, math.MaxInt64, 1<<20)
		check(t, err)

		c.Restore(backup)
		check(t, c.Node(1).Admin().EnsureGroup(t.Context(), 7, "shard", nil))
		add(t, c.Node(1), 7, 1)
		g := c.Node(1).Group(7)
		if _, _, err := g.Commands(seen, math.MaxInt64, 1<<20); !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("the lost group's index %d: %v, want ErrCompacted", seen, err)
		}
		commands, last, err := g.Commands(0, math.MaxInt64, 1<<20)
		if _, _, atEnd := g.Commands(last, math.MaxInt64, 1<<20); len(commands) != 1 || err != nil || atEnd != nil {
			t.Errorf("a new reader gets %d commands and %v, and then %v", len(commands), err, atEnd)
		}
	})
}

// The second group 7 has the same indexes and terms as the one that the restore has lost.
func TestCursorOfALostGroupDoesNotFitItsNamesake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := clustertest.Start(t, 1, withShards())
		backup := c.Backup()
		var earlier []flotilla.Cursor
		for range 3 {
			check(t, c.Node(1).Admin().EnsureGroup(t.Context(), 7, "shard", nil))
			g := c.Node(1).Group(7)
			add(t, c.Node(1), 7, 1)
			_, taken, err := g.QueryAt(t.Context(), nil)
			check(t, err)
			var stored flotilla.Cursor
			check(t, stored.UnmarshalText([]byte(taken.String())))
			add(t, c.Node(1), 7, 1)

			firstError := func(after flotilla.Cursor) (first error) {
				for _, first = range g.Changes(t.Context(), after) {
					break
				}
				return first
			}
			check(t, firstError(stored))
			for _, old := range earlier {
				if err := firstError(old); !errors.Is(err, flotilla.ErrCompacted) {
					t.Fatalf("the cursor %v of a lost group: %v", old, err)
				}
			}
			earlier = append(earlier, stored)
			c.Restore(backup)
		}
	})
}
