//go:build integration

package backup_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/s3test"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

// backUpToS3 starts a node with a keyspace that has a base and a change in its folder.
func (c *cluster) backUpToS3() (*s3test.Server, *local.Target, []ops.Remains) {
	server := s3test.Simulate(c.t)
	at := server.Location
	c.source.Location = at
	c.startAll()
	g := c.create("a")
	c.configure(catalog.Backup{Endpoint: at.Endpoint, Region: at.Region, Credentials: at.Credentials})
	c.apply(g, put("k", "v", 0))
	c.wait(contents.ShipInterval)
	c.sort()
	return server, c.openTarget(), []ops.Remains{{Group: g, Keyspace: "a"}}
}

// ship has a keyspace apply a command, and fails unless the backup soon has it.
func (c *cluster) ship(g flotilla.GroupID, command []byte) error {
	want := c.apply(g, command)
	c.wait(2 * contents.ShipInterval)
	if got := c.nodes[1].Reporter.KeyspaceStatus(g); got.Revision != want.revision {
		return fmt.Errorf("the backup has %+v, want revision %d", got, want.revision)
	}
	return nil
}

func TestWayBackAsksAsMuchAfterAYearAsAfterADay(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, lost := c.backUpToS3()
		followers := []flotilla.GroupID{c.importFollower("b", 5), c.importFollower("c", 5)}
		c.wait(2 * contents.ShipInterval)
		ctx := t.Context()
		compared, err := c.nodes[1].Comparer.Compare(ctx, ops.BackupLocation{}, lost)
		check(t, err)
		copies := []ops.BackupCopy{compared.Copies[lost[0].Group]}
		ways := map[string]func() error{
			"comparing": func() error {
				_, err := c.nodes[1].Comparer.Compare(ctx, ops.BackupLocation{}, lost)
				return err
			},
			"reconciling": func() error {
				_, err := c.nodes[1].Reconciler.FindLostChanges(ctx, to, c.nodes[1].Host.View(), nil)
				return err
			},
			"recovering": func() error {
				r := c.reader()
				problems, err := r.CheckCopies(ctx, copies)
				restored := r.RestoreCopies(ctx, copies, func(int, *backup.State, int64) error { return nil })
				return errors.Join(err, problems[0], restored[0])
			},
			"reading the catalog": func() error {
				r := c.reader()
				_, err := r.NewestCatalog(ctx)
				_, deletedErr := r.Deleted(ctx, nil)
				return errors.Join(err, deletedErr)
			},
			"dry runs": func() error {
				problems, err := thorough(c.reader()).CheckCopies(ctx, copies)
				_, savedErr := thorough(c.reader()).Saved(ctx, time.Time{})
				return errors.Join(err, problems[0], savedErr)
			},
			"restoring a keyspace": func() error {
				r := c.reader()
				state, err := r.Restore(ctx, "a", contents.Moment{})
				check(t, err)
				_, bumpErr := r.RevisionBump(ctx, "a", state.Revision, 0)
				_, err = r.Terms(ctx, "a", state.Group)
				return errors.Join(err, bumpErr, state.Close())
			},
			"restoring the cluster": func() error {
				all, err := c.reader().Saved(ctx, time.Time{})
				check(t, err)
				state, err := all.Groups[lost[0].Group].Open(ctx)
				check(t, err)
				return state.Close()
			},
			"restoring all keyspaces": func() error {
				_, err := readCluster(ctx, c.reader(), time.Time{})
				return err
			},
			"a failover": func() error {
				promote := linkwire.Change{Step: linkwire.Promote, Attempt: 9, Bump: 2e14}
				g := followers[0]
				followers = followers[1:]
				return c.ship(g, promote.Command())
			},
			"restoring a recent moment": func() error {
				for _, m := range []contents.Moment{{Time: time.Now()}, {Revision: 2}} {
					state, err := c.reader().Restore(ctx, "a", m)
					check(t, err)
					check(t, state.Close())
				}
				return nil
			},
			"a dry run for a recent moment": func() error {
				_, err := thorough(c.reader()).Saved(ctx, time.Now())
				return err
			},
			"a cold start": func() error {
				c.killAll()
				c.startAll()
				return c.ship(lost[0].Group, put("k", "v", 0))
			},
		}

		snapshotsPerDay := 1
		requests := func(days int, way func() error) int64 {
			// Each way begins without packs.
			server.Fail(nil)
			c.sort()
			var n atomic.Int64
			aged := s3test.Aged(s3age.Age{Days: days, SnapshotsPerDay: snapshotsPerDay, PageTime: 100 * time.Millisecond})
			server.Fail(aged.If(func(*http.Request) bool { return n.Add(1) > 0 }))
			check(t, way())
			return n.Load()
		}
		for _, name := range slices.Sorted(maps.Keys(ways)) {
			day, year := requests(1, ways[name]), requests(365, ways[name])
			// The rounds of shipping may add a few requests. A listing of one year adds 17.
			if year > day+4 || year > 45 {
				t.Errorf("%s takes %d requests after a day, and %d after a year", name, day, year)
			}
		}

		// The search for earlier keyspaces turns to the inventory once a folder has over 20 days.
		past := func() error {
			w, _, err := c.reader().LastWritten(ctx, "a")
			if w.Revision != c.nodes[1].Reporter.KeyspaceStatus(lost[0].Group).Revision {
				t.Errorf("the last keyspace with data is %+v", w)
			}
			return err
		}
		if month, year := requests(30, past), requests(365, past); year > month {
			t.Errorf("the search for a name takes %d requests after a month, and %d after a year", month, year)
		}

		// So do the readers of snapshots, in a cluster that deletes keyspaces every day. Only a
		// restore of the cluster to a moment needs all snapshots.
		snapshotsPerDay = 40
		delete(ways, "a dry run for a recent moment")
		followers = []flotilla.GroupID{c.importFollower("d", 5), c.importFollower("e", 5)}
		c.wait(2 * contents.ShipInterval)
		for _, name := range slices.Sorted(maps.Keys(ways)) {
			if month, year := requests(30, ways[name]), requests(365, ways[name]); year > month+4 {
				t.Errorf("with many snapshots, %s takes %d requests after a month, and %d after a year", name, month, year)
			}
		}
	})
}

// dropInventory leaves the folder as version 0.5 or an earlier one would have written it.
func dropInventory(t *testing.T, to *local.Target) {
	parts, err := contents.ListInventory(t.Context(), to.Bucket, to.TimelineID)
	check(t, err)
	check(t, (&contents.Inventory{Replaces: parts}).DeleteReplaced(t.Context(), to.Bucket))
}

func TestLongComparisonGoesOnInTheNextRequest(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, lost := c.backUpToS3()
		dropInventory(t, to)
		server.Fail(s3test.Aged(s3age.Age{Days: 100, PageTime: 2 * time.Second}))

		var listed []uint64
		for len(listed) < 10 {
			ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
			compared, err := c.nodes[1].Comparer.Compare(ctx, ops.BackupLocation{}, lost)
			cancel()
			if still, ok := errors.AsType[*ops.StillListing](err); ok {
				listed = append(listed, still.Objects)
				continue
			}
			check(t, err)
			found := compared.Copies[lost[0].Group]
			if found.Revision != 2 || len(listed) < 2 || listed[1] <= listed[0] {
				t.Errorf("the backup has %+v, after listing %v objects", found, listed)
			}
			return
		}
		t.Errorf("the comparison does not end, and has listed %v objects", listed)
	})
}

func TestLongSearchForAPastGoesOnInTheNextRequest(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, _ := c.backUpToS3()
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))
		c.wait(contents.ShipInterval)
		dropInventory(t, to)
		server.Fail(s3test.Aged(s3age.Age{Days: 100, PageTime: 2 * time.Second}))
		ask := func() ops.Pasts {
			ctx, cancel := context.WithTimeout(t.Context(), 12*time.Second)
			defer cancel()
			pasts, err := c.nodes[1].Past.Past(ctx, ops.PastRequest{Keyspaces: []string{"a"}})
			check(t, err)
			return pasts
		}

		pasts := ask()
		var listed uint64
		for pasts.Listed > listed {
			listed = pasts.Listed
			pasts = ask()
		}
		if listed == 0 || pasts.Unread != "" || len(pasts.Keyspaces) != 1 || pasts.Keyspaces[0].Uncertain {
			t.Errorf("after %d objects, the answer is %+v", listed, pasts)
		}
	})
}

// dyingBucket takes only some more changes, as if its node crashed then.
type dyingBucket struct {
	bucket.Bucket
	left *atomic.Int64
}

func (b dyingBucket) Put(ctx context.Context, key string, r io.Reader) error {
	if b.left.Add(-1) < 0 {
		return context.Canceled
	}
	return b.Bucket.Put(ctx, key, r)
}

func (b dyingBucket) Delete(ctx context.Context, keys []string) error {
	if b.left.Add(-1) < 0 {
		return context.Canceled
	}
	return b.Bucket.Delete(ctx, keys)
}

// expectSameEnd checks that the newest state of keyspace a is what a listing shows.
func (c *cluster) expectSameEnd(wantInventory bool) {
	c.t.Helper()
	r := c.reader()
	end := func(need contents.Scope) (last wire.Index) {
		check(c.t, r.Stored().EachKeyspace(c.t.Context(), "a", need, func(history *contents.History) error {
			for _, p := range history.Pieces {
				last = max(last, p.To)
			}
			return nil
		}))
		return last
	}
	if got, want := end(contents.NewestState), end(contents.WholeHistory); got != want || r.Stored().UsedInventory != wantInventory {
		c.t.Fatalf("the backup ends at %d and seems to end at %d; from the inventory: %t", want, got, r.Stored().UsedInventory)
	}
}

func TestNoCrashHidesAnObjectFromTheInventory(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, s, ctx := c.createBackedUp("a"), c.nodes[1], t.Context()
		to, left := c.openTarget(), new(atomic.Int64)
		to.Bucket = dyingBucket{to.Bucket, left}
		large := records.Extent{Kind: records.KindBase, Group: g, Name: "a", To: 1000, Last: time.Now().UnixMilli()}
		for _, work := range []func() error{
			func() error {
				c.apply(g, put("k", "v", 0))
				c.wait(contents.ShipInterval)
				return s.Sorter.SortPacks(ctx, to)
			},
			func() error { return s.Auditor.Audit(ctx, to) },
			func() error {
				large.To++
				putErr := ship.PutEmpty(ctx, to, large)
				_, err := to.MergeInventory(ctx)
				return errors.Join(putErr, err)
			},
		} {
			for changes := int64(0); changes == 0 || left.Load() < 0; changes++ {
				left.Store(changes)
				_ = work()
				c.expectSameEnd(true)
			}
		}
		if files := slices.Concat(c.files("inventory/*"), c.files("intents/*")); len(files) != 2 {
			t.Errorf("a reader has to fetch %q, and not just a part and its seal", files)
		}
	})
}

func TestInventoryThatCannotBeTrustedIsNotUsed(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.apply(g, put("k", "v", 0))
		c.wait(contents.ShipInterval)
		c.sort()
		for _, harm := range []func(string) error{os.Remove, func(file string) error { return os.Truncate(file, 50) }} {
			check(t, harm(c.files("inventory/*")[0]))
			want := c.apply(g, put("k", "v", 0))
			c.wait(contents.ShipInterval)
			c.sort()
			c.expectSameEnd(false)
			c.expect("a", contents.Moment{}, want)
			// The sorting has asked for an audit.
			c.wait(2 * contents.ShipInterval)
			c.expectSameEnd(true)
			c.sort()
		}

		_, err := c.reader().Purge(t.Context(), []flotilla.GroupID{g})
		check(t, err)
		c.expectSameEnd(true)
	})
}
