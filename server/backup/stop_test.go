package backup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/kv"
	"flotilla/quictransport/peerrpc"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/ship"
)

// putUnheard has a follower acknowledge a put, and returns its revision. The leader has not
// committed the put by then, and hears nothing from its followers until c.Net is healed.
func (c *cluster) putUnheard(leader *ship.Shipper, g flotilla.GroupID) (revision int64) {
	c.t.Helper()
	self := leader.Host.NodeID()
	logEnd := func() flotilla.Index {
		index, _, _ := leader.Host.Group(g).LogEnd()
		return index
	}
	before := logEnd()
	go func() {
		for logEnd() == before && c.t.Context().Err() == nil {
			c.wait(100 * time.Microsecond)
		}
		for id, addr := range c.Addrs {
			if id != self {
				c.Net.CutOneWay(addr, c.Addrs[self])
			}
		}
	}()

	result, err := c.nodes[self%3+1].Host.Group(g).Propose(c.t.Context(), put("k", "unheard", 0))
	check(c.t, err)
	if r, _ := leader.Host.Replica(g); r.Commit >= result.Index {
		c.t.Fatalf("the put was not answered before its leader had committed it: %+v", r)
	}
	answer, err := mvccwire.ReadAnswer(result.Value)
	check(c.t, err)
	return answer.Revision
}

func TestBackupKnowsOfAWriteThatOnlyAFollowerHasCommitted(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "first")
		leader := c.leader(g)
		claimsLatest := func() bool {
			all, err := leader.Auditor.ServeProgress(t.Context(), 0, peerrpc.None{})
			check(t, err)
			return all.Of[0].Leads
		}
		if behind := leader.Reporter.KeyspaceStatus(g).BehindSeconds; behind != 0 || !claimsLatest() {
			t.Fatalf("before the write, the backup is %v s behind, or the leader is not steady", behind)
		}

		revision := c.putUnheard(leader, g)
		if claimsLatest() {
			t.Error("an audit would record that the backup is complete")
		}
		c.wait(50 * time.Millisecond)
		if behind := leader.Reporter.KeyspaceStatus(g).BehindSeconds; behind < 0.05 {
			t.Errorf("the status says that the backup is %v s behind", behind)
		}

		time.AfterFunc(50*time.Millisecond, c.Net.Heal)
		check(t, leader.Configurer.Configure(t.Context(), catalog.Backup{}))
		if got, err := c.restored("a", contents.Moment{}); err != nil || got.revision != revision {
			t.Errorf("the ended backup has revision %d, want %d: %v", got.revision, revision, err)
		}
	})
}

// expectStopRefused asks s to stop the backup, which must go on for the reason why.
func (c *cluster) expectStopRefused(s *ship.Shipper, why string) {
	c.t.Helper()
	err := s.Configurer.Configure(c.t.Context(), catalog.Backup{})
	if wire.CodeOf(err) != wire.CodeUnsafe || !strings.Contains(err.Error(), why) {
		c.t.Errorf("the stop returned %v, want a refusal with %q", err, why)
	}
	if s.Host.View().Backup().IsZero() {
		c.t.Fatal("the backup has stopped")
	}
}

func TestStopWaitsForTheWritesOfALeaderThatIsCutOff(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "first")
		// Group 0 keeps its leader, so it could end the backup at once.
		steward := c.leader(wire.MetadataGroup)
		if c.leader(g) == steward {
			check(t, steward.Host.Group(g).TransferLeader(t.Context(), steward.Host.NodeID()%3+1))
			c.wait(time.Second)
		}
		revision := c.putUnheard(c.leader(g), g)

		// The two others elect a leader, which ships the write.
		check(t, steward.Configurer.Configure(t.Context(), catalog.Backup{}))
		if got, err := c.restored("a", contents.Moment{}); err != nil || got.revision != revision {
			t.Errorf("the ended backup has revision %d, want %d: %v", got.revision, revision, err)
		}
	})
}

func TestStopIsRefusedWhileTheBucketIsDown(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		last := c.apply(g, put("k", "not uploaded", 0))
		c.expectStopRefused(c.nodes[1], "uploads fail, and the last writes of keyspace a may be missing")

		c.setBucketUp(true)
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		c.expect("a", contents.Moment{}, last)
	})
}

func TestForceStopsABackupWhoseBucketIsDown(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.setBucketUp(false)
		c.apply(g, put("k", "not uploaded", 0))
		check(t, c.nodes[1].Stopper.ForceStop(t.Context()))
		if b := c.nodes[1].Host.View().Backup(); !b.IsZero() {
			t.Errorf("the backup still goes to %s", b.To)
		}
	})
}

func TestStopSucceedsBesideAClientThatKeepsWriting(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		before := c.apply(g, put("k", "before", 0))
		stopped := make(chan error)
		go func() { stopped <- c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}) }()
		for isRunning := true; isRunning; {
			select {
			case err := <-stopped:
				check(t, err)
				isRunning = false
			default:
				c.apply(g, put("k", "meanwhile", 0))
			}
		}
		if got, err := c.restored("a", contents.Moment{}); err != nil || got.revision < before.revision {
			t.Errorf("the ended backup has revision %d, want at least %d: %v", got.revision, before.revision, err)
		}
	})
}

func TestStopSavesAGroupOfKVBeforeItsIntervalHasPassed(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.configure(catalog.Backup{})
		var last flotilla.Result
		// The first write gets a snapshot at once, and so begins an interval for the second.
		for range 2 {
			c.wait(contents.ShipInterval)
			var err error
			command := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte("k")})
			last, err = c.nodes[1].Host.Group(1).Propose(t.Context(), command)
			check(t, err)
		}

		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		newest, err := newestSnapshots(t.Context(), c.reader())
		if err != nil || newest[1].To < last.Index {
			t.Errorf("the ended backup reaches index %d of %d: %v", newest[1].To, last.Index, err)
		}
	})
}

func TestStopIsRefusedWhileTheCatalogIsNotSaved(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.setBucketUp(false)
		ca, err := pki.CreateCA("tenant")
		check(t, err)
		check(t, inside.Admin(c.nodes[1].Host).TrustAuthorities(t.Context(), "a", ca.Certificate))
		c.expectStopRefused(c.nodes[1], "the last writes of group 0")
	})
}

func TestStopOfAnIdleClusterIsRefusedIfTheBucketIsGone(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.putAndShip(g, "last")
		c.wait(10 * time.Minute) // The keyspace falls asleep.
		c.setBucketUp(false)
		c.expectStopRefused(c.nodes[1], "the last writes of")
	})
}

func TestStopUploadsAgainWhatTheBucketHasLost(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		last := c.putAndShip(c.createBackedUp("a"), "last")
		for _, folder := range []string{"packs", "groups"} {
			found, err := filepath.Glob(filepath.Join(c.source.URL, "*", folder))
			if err != nil || len(found) != 1 {
				t.Fatalf("the bucket has the folders %q: %v", found, err)
			}
			check(t, os.RemoveAll(found[0]))
		}

		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		c.expect("a", contents.Moment{}, last)
		if newest, err := newestSnapshots(t.Context(), c.reader()); err != nil || len(newest) != 2 {
			t.Errorf("the backup has snapshots of %d groups, want the catalog and kv: %v", len(newest), err)
		}
	})
}

func TestLeaderWithAnOlderCatalogConfirmsNoStop(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		s, g := c.nodes[1], c.createBackedUp("a")
		for ahead, want := range []bool{true, false} {
			request := ship.LastWritesRequest{Group: g, Catalog: s.Host.View().Applied + flotilla.Index(ahead)}
			if reply, err := s.Stopper.ServeLastWrites(t.Context(), 1, request); err != nil || reply.IsShipped != want {
				t.Errorf("a caller whose catalog is %d ahead gets %+v, %v", ahead, reply, err)
			}
		}
	})
}

func TestStopMakesAnEmptiedBucketRestorable(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		last := c.putAndShip(c.createBackedUp("a"), "last")
		entries, err := os.ReadDir(c.source.URL)
		check(t, err)
		for _, e := range entries {
			// Without its hidden entries, the directory counts as unmounted.
			if !strings.HasPrefix(e.Name(), ".") {
				check(t, os.RemoveAll(filepath.Join(c.source.URL, e.Name())))
			}
		}
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		c.expect("a", contents.Moment{}, last)
	})
}

func TestStopSavesAWholeCatalogIfItsAnchorIsLost(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.growCatalog()
		c.configure(catalog.Backup{})
		c.job()
		for _, p := range c.savedCatalogs() {
			if !p.IsDiff() {
				check(t, os.Remove(filepath.Join(c.source.URL, p.Object.Key)))
				check(t, os.Remove(filepath.Join(c.source.URL, p.Spare.Key)))
			}
		}
		check(t, c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{}))
		if saved := c.savedCatalogs(); saved[len(saved)-1].IsDiff() {
			t.Error("the newest catalog builds on one that is lost")
		}
	})
}
