//go:build integration

package backup

import (
	"errors"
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
	"flotilla/server/backup/internal/records"
)

func TestRekeyingLeavesNoGap(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		var public, private []string
		for i := range 2 {
			key, err := agetest.NewIdentity()
			check(t, err)
			public, private = append(public, key.Recipient().String()), append(
				private, filepath.Join(c.dir, fmt.Sprint("key", i)),
			)
			check(t, os.WriteFile(private[i], []byte(key.String()), 0o600))
		}

		busy := c.create("busy")
		still := c.apply(c.create("still"), put("large", strings.Repeat("x", 2*maxPackedBase), 0))
		c.configure(catalog.Backup{Recipients: public[:1]})
		c.setBucketUp(false)
		unshipped := c.apply(busy, put("k", "1", 0))
		last := c.apply(busy, put("k", "2", 0))
		c.setBucketUp(true)
		c.configure(catalog.Backup{Recipients: public[1:]})
		c.source.IdentityFiles = private
		c.expect("busy", Moment{Time: unshipped.time}, unshipped)
		c.source.IdentityFiles = private[1:]
		c.expect("busy", Moment{}, last)
		c.expect("still", Moment{}, still)
	})
}

// A replica that is cut off can ship a base long after the keyspace has left that state.
func TestLateBaseDoesNotReachIntoAGap(t *testing.T) {
	l := &History{[]piece{
		{Kind: records.KindBase, To: 1, First: 100, Last: 100},
		{Kind: records.KindChanges, From: 1, To: 5, First: 200, Last: 200},
		{Kind: records.KindBase, To: 5, First: 800, Last: 800},
		{Kind: records.KindBase, To: 9, First: 900, Last: 900},
	}}
	for _, at := range []int64{500, 850} {
		c, err := chooseChain([]*History{l}, Moment{Time: time.UnixMilli(at)})
		if !errors.Is(err, ErrNoMoment) {
			t.Errorf("at %d: the state at index %d, %v", at, c.end.To, err)
		}
	}
	if end := l.spans()[0].To.UnixMilli(); end != 200 {
		t.Errorf("the first span ends at %d", end)
	}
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
		if b := c.nodes[3].keyspaces.Figures()[0].Backup; b == nil || b.Revision != m.revision {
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
		c.wait(2 * shipInterval)
		var log strings.Builder
		synctest.Wait()
		s.log = slog.New(slog.NewTextHandler(&log, nil))
		c.setBucketUp(false)
		s.positions.mu.Lock()
		// the log of a restored keyspace begins later
		s.positions.positions[g] = position{Group: g, Name: "a", BaseAt: 1}
		s.positions.mu.Unlock()
		c.apply(g, put("k", "1", 0))
		c.wait(3 * shipInterval)
		synctest.Wait()
		if strings.Count(log.String(), "has lost commands") != 1 {
			t.Errorf("the log: %s", &log)
		}
	})
}

// A command has the time at which its leader proposed it. So the first one after a base can be
// older than the base.
func TestGapEndsAtABaseWhateverTheTimes(t *testing.T) {
	l := &History{[]piece{
		{Kind: records.KindBase, To: 1, First: 100, Last: 100},
		{Kind: records.KindBase, To: 9, First: 900, Last: 900},
		{Kind: records.KindChanges, From: 9, To: 12, First: 899, Last: 950},
	}}
	if beyond := l.chains()[0].afterGap; beyond.Kind != records.KindBase {
		t.Errorf("verify would report lost objects before %+v", beyond.Extent)
	}
}

// A second base would leave a gap before it, which an audit fills only if the log is still there.
func TestNewKeyspaceContinuesFromItsFirstBaseAfterACrashOfAllNodes(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		c.createBackedUp("older") // so that the nodes have just stored their positions
		g := c.create("new")
		c.wait(shipInterval + time.Second)
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		c.apply(g, put("k", "2", 0))
		c.killAll()
		c.startAll()
		c.setBucketUp(true)
		c.wait(3 * shipInterval)

		c.expect("new", Moment{Time: first.time}, first)
		histories, err := historiesNamed(t.Context(), c.reader(), "new")
		check(t, err)
		if bases := histories[0].ofKind(records.KindBase); len(bases) != 1 {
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
				check(t, os.RemoveAll(filepath.Join(c.dir, "1", positionsFile)))
				c.startAll()
				first := c.apply(g, put("k", "1", 0))
				if setsAside {
					_, err := c.nodes[1].keyspaces.Lifecycle().SetAside(t.Context(), "a")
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
				c.expect("a", Moment{Time: first.time}, first)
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
				_, stored, _ := readPositions(filepath.Join(c.dir, "1", positionsFile))
				found := slices.ContainsFunc(stored.Positions, func(p position) bool { return p.Name == "new" })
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
			_, err := s.keyspaces.Propose(t.Context(), s.host.Group(busy), put("k", strings.Repeat("v", maxShareBytes/4), 0))
			check(t, err)
		}
		c.wait(shipInterval)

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
				check(t, os.RemoveAll(filepath.Join(c.dir, "1", positionsFile)))
				c.start(1)
				<-c.nodes[1].host.Ready()
			}
			c.apply(g, put("k", strings.Repeat("v", 32<<10), 0))
		}

		c.lead(g, 1)
		c.setBucketUp(true)
		c.wait(2 * shipInterval)
		c.expect("a", Moment{Revision: first.revision}, first)
	})
}

func TestListedEndOfAReplacedKeyspaceCanBeRestored(t *testing.T) {
	replaced := &History{[]piece{
		{Kind: records.KindBase, Group: 2, To: 1, First: 100, Last: 100},
		{Kind: records.KindChanges, Group: 2, From: 1, To: 5, First: 200, Last: 510},
	}}
	histories := []*History{
		replaced,
		{[]piece{{Kind: records.KindBase, Group: 3, To: 1, First: 500, Last: 900}}},
	}
	c, err := chooseChain(histories, Moment{Time: replaced.spans()[0].To})
	if err != nil || c.base.Group != 2 {
		t.Errorf("the listed end leads to group %d: %v", c.base.Group, err)
	}

	for _, at := range []int64{509, 511} {
		c, err := chooseChain(histories, Moment{Time: time.UnixMilli(at)})
		if !errors.Is(err, ErrNoMoment) {
			t.Fatalf("at %d, group %d stands in for its successor: %v", at, c.base.Group, err)
		}
		if !strings.Contains(err.Error(), "--group 2 --as NEW") {
			t.Errorf("at %d, the refusal does not offer the earlier keyspace: %v", at, err)
		}
	}
}
