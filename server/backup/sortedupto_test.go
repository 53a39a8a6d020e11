//go:build integration

package backup_test

import (
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/s3age"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// sortLater sorts the packs when they are old enough for the floor to pass them.
func (c *cluster) sortLater() {
	c.wait(local.SortedUpToLag + 2*contents.ShipInterval)
	c.sort()
}

func (c *cluster) sortedUpTo() records.SortedUpTo {
	to := c.openTarget()
	return contents.ReadSortedUpTo(c.t.Context(), to.Bucket, to.TimelineID)
}

func TestDeleteMarkersCostARecoveryNothing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, lost := c.backUpToS3()
		want := c.apply(lost[0].Group, put("k", "in a pack", 0))
		c.wait(contents.ShipInterval)
		server.Fail(s3test.Aged(s3age.Age{Days: 30, MarkerTime: 3 * time.Second}))
		recoverAll := func() time.Duration {
			began := time.Now()
			// The node's answer is that of a command with a long --timeout.
			compared, err := c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			for ops.ListedSoFar(err) > 0 {
				compared, err = c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			}
			if got := compared.Copies[lost[0].Group]; err != nil || got.Revision != want.revision {
				t.Fatalf("the backup has %+v: %v", got, err)
			}
			c.expect("a", contents.Moment{}, want)
			c.timelines(1)
			return time.Since(began)
		}
		if took := recoverAll(); took > time.Second {
			t.Errorf("the way back takes %v", took)
		}

		// Version 0.6 stores no floor. Each listing then takes longer than any other request may.
		check(t, to.Bucket.Delete(t.Context(), []string{records.SortedUpToKey(to.TimelineID)}))
		if took := recoverAll(); took < 90*time.Second {
			t.Errorf("without a floor, the way back takes only %v", took)
		}
	})
}

func TestServerThatCannotListFromAKeyListsAll(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, _, lost := c.backUpToS3()
		want := c.apply(lost[0].Group, put("k", "in a pack", 0))
		c.wait(contents.ShipInterval)
		hasStart := func(r *http.Request) bool { return r.URL.Query().Has("start-after") }
		server.Fail(s3test.Refuse(http.StatusBadRequest, "InvalidRequest").If(hasStart))
		c.expect("a", contents.Moment{}, want)
	})
}

// replicate copies the backup's files to the directory replica, and deletes none there.
func (c *cluster) replicate(replica string) {
	files := slices.Concat(c.files("*"), c.files("*/*"), c.files("*/*/*/*"), c.files("groups/*/*"))
	for _, file := range files {
		if content, err := os.ReadFile(file); err == nil { // It fails for a folder.
			copied := strings.Replace(file, c.source.URL, replica, 1)
			check(c.t, os.MkdirAll(filepath.Dir(copied), 0o700))
			check(c.t, os.WriteFile(copied, content, 0o600))
		}
	}
}

func TestReplicaThatKeepsDeletedObjects(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, replica := c.createBackedUp("a"), t.TempDir()
		var want recordedState
		for i := range contents.ManyParts / 2 {
			want = c.apply(g, put("k", strings.Repeat("v", i), 0))
			c.wait(contents.ShipInterval)
			c.replicate(replica)
			c.sort()
		}
		c.sortLater()
		c.replicate(replica)
		c.killAll()
		c.source.URL = replica

		b := &faultyBucket{}
		s, err := (&lostCluster{cluster: c}).readerThrough(b).Restore(t.Context(), "a", contents.Moment{})
		check(t, err)
		check(t, s.Close())
		count := func(folder string) int {
			elsewhere := func(key string) bool { return !strings.Contains(key, folder) }
			return len(slices.DeleteFunc(slices.Collect(maps.Keys(b.gets)), elsewhere))
		}
		if s.Revision != want.revision || count("/packs/") > 0 || count("/inventory/") > contents.NewestParts {
			t.Errorf("revision %d took %d of %d packs, and %d of %d parts", s.Revision,
				count("/packs/"), len(c.files("packs/*")), count("/inventory/"), len(c.files("inventory/*")))
		}

		// Objects are replicated in any order, so the floor may arrive before the sorted objects.
		changes := c.files("keyspaces/a/*/changes-*")
		for _, missing := range slices.Concat(changes[len(changes)-1:], changes[:1], c.files("keyspaces/a")) {
			check(t, os.RemoveAll(missing))
			c.expect("a", contents.Moment{}, want)
		}
	})
}

// The replica has got the new floor, but not yet the objects that were sorted before it.
func TestSortedUpToHidesNoDeletedKeyspace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, replica := c.createBackedUp("a"), t.TempDir()
		c.sortLater()
		want := c.writeAndExpect(g, "v")
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))
		c.wait(2 * contents.ShipInterval)
		c.replicate(replica)
		c.sortLater()
		later := c.sortedUpTo()
		c.killAll()

		c.source.URL = replica
		r := c.reader()
		check(t, bucket.Prepare(contents.WithoutRetries(r.Stored().Bucket)))
		to := &local.Target{Bucket: r.Stored().Bucket, TimelineID: r.Stored().TimelineID}
		check(t, to.PutSortedUpTo(t.Context(), later))
		c.expect("a", contents.Moment{}, want)
	})
}

func TestPackThatIsPutBackBelowTheSortedUpToIsFound(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, to := c.createBackedUp("a"), c.openTarget()
		c.sortLater()
		want := c.writeAndExpect(g, "v")
		newcomer := c.apply(c.create("b"), put("k", "only in packs", 0))
		c.wait(2 * contents.ShipInterval)
		check(t, c.nodes[1].Auditor.Audit(t.Context(), to))
		packs := downloadAll(t, to.Bucket, records.PacksFolder(to.TimelineID))
		check(t, to.Bucket.Delete(t.Context(), slices.Collect(maps.Keys(packs))))
		c.sortLater()
		c.killAll()
		uploadAll(t, to.Bucket, packs)
		c.expect("a", contents.Moment{}, want)
		c.expect("b", contents.Moment{}, newcomer)
	})
}

// A coordinator whose clock is ahead stands for a node whose clock is behind.
func TestPackOfAWrongClockIsNotSkipped(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.sort()
		ahead := time.Now().Add(24 * time.Hour).UnixMilli()
		check(t, c.openTarget().PutSortedUpTo(t.Context(), records.SortedUpTo{Announced: ahead, Sorted: ahead}))
		c.writeAndExpect(g, "below the floor")

		c.sortLater()
		c.writeAndExpect(g, "when the clock is right again")
		if sorted := c.sortedUpTo().Sorted; sorted > time.Now().UnixMilli() {
			t.Errorf("the floor stays at %s", contents.FormatTime(sorted))
		}
	})
}

func TestLatePackIsNotSkipped(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, _ := c.backUpToS3()
		arrive := make(chan struct{})
		var held atomic.Bool
		server.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "-7-") && !held.Swap(true) {
				<-arrive
			}
			healthy.ServeHTTP(w, r)
		})
		stored := make(chan error)
		go func() { stored <- to.PutPack(t.Context(), 7, []byte("late")) }()
		c.wait(time.Second)
		// The floor passes the upload, as if that had been under way for over a minute.
		passed := time.Now().UnixMilli()
		check(t, c.openTarget().PutSortedUpTo(t.Context(), records.SortedUpTo{Announced: passed, Sorted: passed}))
		close(arrive)
		check(t, <-stored)

		packs, err := c.reader().Stored().ListUnsortedPacks(t.Context())
		if err != nil || len(packs) != 1 || records.PackNode(packs[0].Key) != 7 {
			t.Errorf("a reader finds %v: %v", packs, err)
		}
	})
}

func TestSortedUpToStaysBelowAPackThatIsNotSorted(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		want := c.writeAndExpect(c.createBackedUp("a"), "unsorted")
		c.wait(2 * local.SortedUpToLag)
		check(t, c.openTarget().RaiseSortedUpTo(t.Context(), c.nodes[1].Host.View()))
		oldest, _ := records.PackTime(c.files("packs/*")[0])
		if got := c.sortedUpTo().Sorted; got != oldest {
			t.Errorf("the floor is at %d, and the oldest pack at %d", got, oldest)
		}
		c.expect("a", contents.Moment{}, want)
	})
}

func TestUnreadableSortedUpToFailsAPack(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, _ := c.backUpToS3()
		server.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			if r.Method == http.MethodGet {
				s3test.Denied(w, r, healthy)
			} else {
				healthy.ServeHTTP(w, r)
			}
		})
		if to.PutPack(t.Context(), 7, []byte("pack")) == nil {
			t.Error("a pack counts as shipped, although it may lie below the floor")
		}
	})
}

func TestPurgeReachesBelowTheSortedUpTo(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g, to := c.createBackedUp("a"), c.openTarget()
		packs := downloadAll(t, to.Bucket, records.PacksFolder(to.TimelineID))
		check(t, c.nodes[1].Host.Admin().DeleteKeyspace(t.Context(), "a"))
		c.sortLater()
		uploadAll(t, to.Bucket, packs)
		done, err := c.reader().Purge(t.Context(), []flotilla.GroupID{g})
		if err != nil || done.Packs == 0 || len(c.sortedUpTo().Ends) > 0 {
			t.Errorf("the purge has removed %+v, and left the floor %+v: %v", done, c.sortedUpTo(), err)
		}
	})
}
