//go:build integration

package backup_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/agetest"
	"flotilla/internal/testutil/s3test"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
)

func TestRekeyingLeavesNoGap(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		var public, private []string
		for i := range 2 {
			key, err := agetest.NewIdentity()
			check(t, err)
			public, private = append(public, key.Recipient().String()), append(
				private, filepath.Join(c.Dir, fmt.Sprint("key", i)),
			)
			check(t, os.WriteFile(private[i], []byte(key.String()), 0o600))
		}

		busy := c.create("busy")
		still := c.apply(c.create("still"), put("large", strings.Repeat("x", 2*ship.MaxPackedBase), 0))
		c.configure(catalog.Backup{Recipients: public[:1]})
		c.setBucketUp(false)
		unshipped := c.apply(busy, put("k", "1", 0))
		last := c.apply(busy, put("k", "2", 0))
		c.setBucketUp(true)
		c.configure(catalog.Backup{Recipients: public[1:]})
		c.source.IdentityFiles = private
		c.expect("busy", contents.Moment{Time: unshipped.time}, unshipped)
		c.source.IdentityFiles = private[1:]
		c.expect("busy", contents.Moment{}, last)
		c.expect("still", contents.Moment{}, still)
	})
}

// Only the nodes can tell that the last objects are missing, and a restore needs that most when the
// majority is lost.
func TestReplicaWithoutALeaderSaysWhatWasShipped(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.create("a")
		m := c.apply(g, put("k", "1", 0))
		c.configure(catalog.Backup{})
		c.kill(1)
		c.kill(2)
		c.wait(time.Minute)
		if b := c.nodes[3].Keyspaces.Figures()[0].Backup; b == nil || b.Revision != m.revision {
			t.Errorf("%+v", b)
		}
	})
}

func TestUsersCanChangeDuringABackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		check(t, c.write(c.nodes[1], g, mvccwire.Request(
			mvccwire.OpAuth, mvccwire.UserAdd.Message(mvccwire.AppendBytes(nil, 1, []byte("u"))),
		)))
	})
}

func TestGapIsLoggedOnce(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		old, s := c.create("a"), c.nodes[1]
		c.configure(catalog.Backup{})
		g := c.replace(s, "a", old).Group
		c.wait(2 * contents.ShipInterval)
		var log strings.Builder
		synctest.Wait()
		s.Log = slog.New(slog.NewTextHandler(&log, nil))
		c.setBucketUp(false)
		s.Positions.Forget(func(id flotilla.GroupID) bool { return id == g })
		// the log of a restored keyspace begins later
		s.Positions.Merge(s.Positions.Series(), []progress.Position{{Group: g, Name: "a", BaseAt: 1}})
		c.apply(g, put("k", "1", 0))
		c.wait(3 * contents.ShipInterval)
		synctest.Wait()
		if strings.Count(log.String(), "compacted before its commands") != 1 {
			t.Errorf("the log: %s", &log)
		}
	})
}

// A second base would leave a gap before it, which an audit fills only if the log is still there.
func TestNewKeyspaceContinuesFromItsFirstBaseAfterACrashOfAllNodes(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		c.createBackedUp("older") // so that the nodes have just stored their positions
		g := c.create("new")
		c.wait(contents.ShipInterval + time.Second)
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		c.apply(g, put("k", "2", 0))
		c.killAll()
		c.startAll()
		c.setBucketUp(true)
		c.wait(3 * contents.ShipInterval)

		c.expect("new", contents.Moment{Time: first.time}, first)
		histories, err := historiesNamed(t.Context(), c.reader(), "new")
		check(t, err)
		if bases := histories[0].OfKind(records.KindBase); len(bases) != 1 {
			t.Errorf("the keyspace has %d bases", len(bases))
		}
	})
}

// The crash has come before the first position was stored. What follows fills more than one pack.
func TestBackupResumesAfterACrashWheneverTheLogHasTheCommands(t *testing.T) {
	for name, setsAside := range map[string]bool{"a live keyspace": false, "one that is set aside": true} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				c.setBucketUp(false)
				c.killAll()
				check(t, os.RemoveAll(filepath.Join(c.DirOf(1), progress.PositionsFile)))
				c.startAll()
				first := c.apply(g, put("k", "1", 0))
				if setsAside {
					_, err := c.nodes[1].Keyspaces.Lifecycle().SetAside(t.Context(), "a")
					check(t, err)
				}
				for size := 0; size <= records.MaxPackBytes && !setsAside; size += 1 << 20 {
					check(t, c.write(c.nodes[1], g, put("k", strings.Repeat("v", 1<<20), 0)))
				}
				c.setBucketUp(true)
				c.wait(time.Minute)

				spans, err := c.reader().List(t.Context(), "a")
				if err != nil || len(spans) != 1 {
					t.Errorf("the backup has %+v, %v", spans, err)
				}
				c.expect("a", contents.Moment{Time: first.time}, first)
			})
		})
	}
}

// Another tenant's backlog can keep the node uploading for half a minute.
func TestFirstPositionIsStoredBeforeTheNextPackOfABacklog(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		var mu sync.Mutex
		var storedAtUpload []bool // for each pack, whether "new" had its position on disk
		c.startWithS3(s3test.Fault(s3test.Unavailable).If(func(r *http.Request) bool {
			if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/packs/") {
				_, stored, _ := progress.ReadPositions(filepath.Join(c.DirOf(1), progress.PositionsFile))
				found := slices.ContainsFunc(stored.Positions, func(p progress.Position) bool { return p.Name == "new" })
				mu.Lock()
				defer mu.Unlock()
				storedAtUpload = append(storedAtUpload, found)
			}
			return false
		}))
		busy := c.create("busy")
		c.configureS3(time.Hour)
		mu.Lock()
		storedAtUpload = nil
		mu.Unlock()

		c.create("new")
		s := c.leader(busy)
		for range 6 {
			_, err := s.Keyspaces.Propose(t.Context(), s.Host.Group(busy), put("k", strings.Repeat("v", local.MaxShareBytes/4), 0))
			check(t, err)
		}
		c.wait(contents.ShipInterval)

		mu.Lock()
		defer mu.Unlock()
		if want := []bool{false, true}; !slices.Equal(storedAtUpload, want) {
			t.Errorf("the new position was on disk at each upload: %v, want %v", storedAtUpload, want)
		}
	})
}

// A node that starts applies its log, and may shorten it, before it has learnt how far the backup
// has come.
func TestRestartKeepsTheLogForTheBackup(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 64 << 10 }
		c.startAll()
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		for i := range 24 {
			if i == 12 {
				c.kill(1)
				// it is written only now and then
				check(t, os.RemoveAll(filepath.Join(c.DirOf(1), progress.PositionsFile)))
				c.Start(1)
				<-c.nodes[1].Host.Ready()
			}
			c.apply(g, put("k", strings.Repeat("v", 32<<10), 0))
		}

		c.lead(g, 1)
		c.setBucketUp(true)
		c.wait(2 * contents.ShipInterval)
		c.expect("a", contents.Moment{Revision: first.revision}, first)
	})
}
