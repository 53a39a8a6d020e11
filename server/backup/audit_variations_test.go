//go:build integration

package backup_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

func TestLostChangesAreShippedAgainFromTheLog(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		past := c.threeRuns(catalog.Backup{})
		c.startAll()
		c.wait(2 * contents.ShipInterval)
		c.configure(catalog.Backup{}) // this asks for an audit
		changes := c.files("keyspaces/a/*/changes-*")
		c.remove(append(c.files("packs/*"), changes[2])...)
		if got, err := c.restored("a", contents.Moment{}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("without its end, the backup gives revision %d, %v", got.revision, err)
		}

		if _, faults := c.verify(); !errors.Is(faults, contents.ErrNoMoment) {
			t.Errorf("without its end, verify finds %v", faults)
		}
		spans, err := c.reader().List(t.Context(), "a")
		if err != nil || len(spans) != 1 || !spans[0].Lost {
			t.Fatalf("without its end, the list is %+v, %v", spans, err)
		}

		c.remove(changes[0])
		c.configure(catalog.Backup{})
		f := c.nodes[1].Reporter.KeyspaceStatus(spans[0].Group)
		if f.Error == "" || !slices.Contains(c.findings(), "backup_incomplete") {
			t.Errorf("until the next audit, the keyspace has %+v, and the status %v", f, c.findings())
		}

		for _, m := range past {
			c.expect("a", contents.Moment{Time: m.time}, m)
			c.expect("a", contents.Moment{Revision: m.revision}, m)
		}
	})
}

// Objects vanish and all nodes crash under load. The newest state comes back in the same
// timeline, and no moment restores wrongly.
func TestBackupBecomesCompleteAgain(t *testing.T) {
	for seed := range uint64(testenv.Rounds(9)) {
		simulate(t, 1+2*int(seed%2), func(t *testing.T, c *cluster) {
			r := rand.New(rand.NewPCG(seed, 1))
			c.startAll()
			g := c.create("a")
			c.configure(catalog.Backup{KeepSeconds: 120})
			var past []recordedState
			for range 40 {
				files := slices.Concat(c.files("packs/*"), c.files("keyspaces/*/*/*"), c.files("whole/*"))
				if r.IntN(6) == 0 && len(files) > 0 {
					c.remove(files[r.IntN(len(files))])
				} else if r.IntN(12) == 0 {
					c.killAll()
					c.startAll()
				}
				past = append(past, c.apply(g, randomCommand(r)))
			}

			c.wait(time.Minute)
			c.timelines(1)
			c.expect("a", contents.Moment{}, past[len(past)-1])
			for _, m := range past {
				got, err := c.restored("a", contents.Moment{Time: m.time})
				if got.sum != m.sum && !errors.Is(err, contents.ErrNoMoment) {
					t.Errorf("seed %d: revision %d for %d, %v", seed, got.revision, m.revision, err)
				}
			}
		})
	}
}

func TestStoppedBackupIsCompleteOnlyUntilThen(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		last := c.apply(g, put("k", "1", 0))
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		stopped, unshipped := time.Now(), c.apply(g, put("k", "2", 0))
		c.expect("a", contents.Moment{}, last)
		if c.complete("a").After(stopped) {
			t.Errorf("complete up to %v, and stopped at %v", c.complete("a"), stopped)
		}
		for range 2 {
			c.configure(catalog.Backup{})
		}
		if got, err := c.restored("a", contents.Moment{Time: unshipped.time}); !errors.Is(err, contents.ErrNoMoment) {
			t.Errorf("while it was stopped: revision %d, %v", got.revision, err)
		}
	})
}

func TestMomentJustBeforeARestore(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		m := c.apply(g, put("k", "1", 0))
		c.replace(c.nodes[1], "a", g)
		c.wait(2 * contents.ShipInterval)
		c.expect("a", contents.Moment{Time: m.time}, m)
	})
}

func TestLostPositionsLeaveNoGap(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		m := c.apply(g, put("k", "1", 0))
		c.killAll()
		c.remove(filepath.Join(c.DirOf(1), progress.PositionsFile))
		c.startAll()
		c.wait(3 * contents.ShipInterval)
		c.expect("a", contents.Moment{Time: m.time}, m)
		if spans, err := c.reader().List(t.Context(), ""); err != nil || len(spans) != 1 {
			t.Errorf("the backup has %+v, want one span: %v", spans, err)
		}
	})
}

func TestFollowerShipsWhatTheLeadersLogLacks(t *testing.T) {
	simulate(t, 3, func(t *testing.T, c *cluster) {
		c.change = func(cfg *flotilla.Config) { cfg.SnapshotThreshold = 64 << 10 }
		c.startAll()
		g, s := c.create("a"), c.nodes[1]
		c.configure(catalog.Backup{})
		c.lead(g, 2)
		c.setBucketUp(false)
		first := c.apply(g, put("k", "1", 0))
		// node 1 keeps no log for the backup, like one that is rebuilt from a snapshot
		s.Positions.SetUploadingBase(g, 1<<30, true)
		for range 16 {
			c.apply(g, put("k", strings.Repeat("v", 32<<10), 0))
		}

		s.Positions.SetUploadingBase(g, 0, false)
		at, _, _ := s.Positions.Position(g)
		_, _, err := s.Host.Group(g).Commands(at.Index, at.Index+1, 1)
		if !errors.Is(err, flotilla.ErrCompacted) {
			t.Fatalf("node 1 still has its log: %v", err)
		}

		c.lead(g, 1)
		c.setBucketUp(true)
		c.wait(3 * contents.ShipInterval)
		c.expect("a", contents.Moment{Revision: first.revision}, first)
	})
}

func TestRetentionKeepsTheBaseBeforeADamagedOne(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.create("a")
		c.configure(catalog.Backup{KeepSeconds: 60})
		c.wait(20 * time.Second)
		m := c.apply(g, put("k", "1", 0))
		c.wait(contents.ShipInterval)
		c.sort()
		check(t, os.WriteFile(
			c.files(fmt.Sprintf("keyspaces/a/*/base-0-*-%d-*", m.revision))[0],
			[]byte("damaged"),
			0o600,
		))
		c.wait(90 * time.Second)
		c.expect("a", contents.Moment{}, m)
	})
}

func TestDamageFoundBySortingIsShippedAgain(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		m := c.apply(c.create("a"), put("k", "1", 0))
		c.configure(catalog.Backup{})
		pack := c.files("packs/*")[0]
		content, err := os.ReadFile(pack)
		check(t, err)
		content[0] ^= 1
		check(t, os.WriteFile(pack, content, 0o600))
		c.sort()
		c.wait(3 * contents.ShipInterval)
		c.expect("a", contents.Moment{}, m)
	})
}

func TestForkMarkerSurvivesARestart(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		c.threeRuns(catalog.Backup{})
		r := c.reader()
		check(t, r.Stored().Bucket.Put(t.Context(), records.ForksFolder(r.Stored().TimelineID)+"1", strings.NewReader("")))
		c.startAll()
		for range 3 * contents.ShipInterval / local.PollInterval {
			c.wait(local.PollInterval)
			if slices.Contains(c.findings(), "backup_failing") {
				t.Fatalf("beginning a life is no failure, but status has %v", c.findings())
			}
		}
		c.timelines(2)
	})
}
