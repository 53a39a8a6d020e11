//go:build integration

package backup_test

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/ship"
	"flotilla/server/backup/internal/timeline"
)

// The clone does not remember the series in the folder, so it would choose a timeline of its own.
func TestCloneFromBeforeTheBackupBeginsNoTimeline(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		c.configure(catalog.Backup{})
		clone.startAll()
		c.wait(2 * contents.ShipInterval)
		err := clone.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL})
		if wire.CodeOf(err) != wire.CodeConflict {
			t.Errorf("configuring the clone ends with %v", err)
		}
		c.timelines(1)
	})
}

func TestAReaderSeesWhetherATimelineHasAWriter(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		expect := func(when string, isOwn, want bool, within time.Duration) {
			t.Helper()
			began := time.Now()
			got, err := c.reader().HasWriter(t.Context(), func() (bool, error) { return isOwn, nil })
			if took := time.Since(began); got != want || err != nil || took > within {
				t.Errorf("%s, the answer after %v is %t: %v", when, took, got, err)
			}
		}
		c.createBackedUp("a")
		expect("for another cluster", false, true, 2*contents.HeartbeatInterval+3*contents.HeartbeatPoll)
		expect("for the writer", true, false, 0)
		c.stopBackup()
		c.wait(2 * contents.HeartbeatPoll)
		expect("after the backup has stopped", false, false, 0)
		c.configure(catalog.Backup{})
		c.Kill(1)
		expect("after a crash", false, false, contents.HeartbeatLapse)
	})
}

func TestCloneThatHasMovedAwayLeavesNoNoteLater(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		clone.startAll()
		c.wait(2 * contents.HeartbeatLapse)
		check(t, clone.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: t.TempDir()}))
		c.wait(2 * contents.HeartbeatLapse)

		c.Kill(1)
		clone.Kill(1)
		clone.startAll()
		c.wait(5 * time.Minute)
		if warning, err := c.reader().Moved(t.Context()); warning != "" || err != nil {
			t.Errorf("the original's backup says %q: %v", warning, err)
		}
	})
}

// What a clone has deleted may be in use at its original, also while that is down.
func TestExcludedCloneLeadsToNoPurge(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		clone.startAll()
		c.wait(2 * contents.HeartbeatLapse)
		c.Kill(1)
		c.wait(2 * contents.HeartbeatLapse)
		if beat, err := clone.nodes[1].Comparer.HandleShowHeartbeat(t.Context(), ops.BackupLocation{}); !beat.IsExcluded {
			t.Errorf("the clone says %+v of the heartbeat: %v", beat, err)
		}

		check(t, clone.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: t.TempDir()}))
		c.wait(2 * contents.HeartbeatLapse)
		clone.Kill(1)
		clone.startAll()
		left, err := clone.nodes[1].Former.HandleShowLeftTimelines(t.Context(), ops.None{})
		if len(left.Timelines) > 0 || left.KnowsAllLocations || err != nil {
			t.Errorf("the clone has left %+v: %v", left, err)
		}
	})
}

func TestCloneThatLeavesAtOnceLeadsToNoPurge(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		clone.startAll()
		c.wait(contents.HeartbeatPoll)
		check(t, clone.nodes[1].Stopper.ForceStop(t.Context()))
		left, err := clone.nodes[1].Former.HandleShowLeftTimelines(t.Context(), ops.None{})
		if len(left.Timelines) > 0 || err != nil {
			t.Errorf("the clone has left %+v: %v", left, err)
		}
	})
}

// The cluster that goes on must not continue the history that the other has written meanwhile.
func TestAdmittedCloneComparesTheFolder(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		// The clone has listed the folder when it first finds the heartbeat.
		c.stop(1)
		clone.startAll()
		c.wait(2 * contents.ShipInterval)
		s := clone.nodes[1]
		turn := s.Heartbeats.Watch(timeline.HeartbeatNameOf(clone.openTarget())).Turn
		turn <- struct{}{}
		c.startAll()
		c.wait(contents.HeartbeatLapse + contents.ShipInterval)
		original := c.writeAndExpect(g, "real")
		<-turn
		c.wait(2 * contents.HeartbeatInterval)
		lab := clone.apply(g, put("k", "lab", 0))

		c.Kill(1)
		check(t, s.Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}))
		c.wait(4 * contents.ShipInterval)
		timelines := c.timelines(2)
		c.source.Timeline = timelines[0].ID
		c.expect("a", contents.Moment{}, original)
		c.source.Timeline = timelines[1].ID
		c.expect("a", contents.Moment{}, lab)
	})
}

func TestCloneThatMovesItsBackupLeavesNoNote(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		c.keepsBucket("a clone", func() {
			clone.startAll()
			clone.moveBackup()
			clone.writeAndExpect(g, "lab")
			c.wait(3 * contents.HeartbeatLapse)
		})
	})
}

func TestRecoveredCloneStaysOutOfTheBackup(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		c.writeAndExpect(g, "real")
		c.keepsBucket("a rehearsal", func() {
			clone.Start(1)
			clone.recoverWithout([]flotilla.NodeID{2, 3})
			// The backup is ahead of the clone, which therefore begins a timeline.
			if newTimeline, err := clone.nodes[1].Recovery.PrepareRecovery(t.Context(), ops.BackupLocation{}, g, 1); !newTimeline || err != nil {
				t.Errorf("the preparation gives %v, %v", newTimeline, err)
			}
			err := recoverInPlace(t.Context(), groupsAt(clone.nodes[1].Host), g)
			check(t, err)
			clone.apply(g, put("k", "lab", 0))
			c.wait(2 * timeline.ShutOutListingLasts)
		})
		c.writeAndExpect(g, "after the rehearsal")
		c.expectFindings("after the rehearsal")
	})
}

func TestMinorityDoesNotKeepTheMajorityOut(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		cut := c.leader(g).Host.NodeID()
		c.retry(func(ctx context.Context, s *ship.Shipper) error {
			return s.Host.Group(wire.MetadataGroup).TransferLeader(ctx, cut)
		})
		c.wait(contents.HeartbeatInterval)
		minority := c.nodes[cut]
		delete(c.nodes, cut)
		for id := range c.nodes {
			c.Cut(cut, id)
		}
		c.writeAndExpect(g, "without the former leader")
		c.wait(2 * contents.HeartbeatLapse)
		c.writeAndExpect(g, "later")
		if why := minority.WorkErrors.First(local.WorkShipping); !strings.Contains(why, "does not reach") {
			t.Errorf("the minority says %q", why)
		}

		// The minority returns, and no process is left that it has seen beat.
		others := slices.Sorted(maps.Keys(c.nodes))
		c.Kill(others[0])
		c.Kill(others[1])
		c.Net.Heal()
		c.nodes[cut] = minority
		c.Start(others[0])
		c.retry(func(ctx context.Context, s *ship.Shipper) error {
			return s.Host.Group(wire.MetadataGroup).TransferLeader(ctx, cut)
		})
		c.wait(contents.HeartbeatLapse + contents.ShipInterval)
		c.writeAndExpect(g, "after the return")
		c.expectFindings("after the return")
	})
}

func TestRestartsDoNotDelayTheBackup(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes int
		end   func(*cluster, flotilla.NodeID)
	}{
		"one node":          {1, (*cluster).stop},
		"three nodes":       {3, (*cluster).stop},
		"three are crashed": {3, func(c *cluster, id flotilla.NodeID) { c.Kill(id) }},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, tc.nodes, func(t *testing.T, c *cluster) {
				g := c.createBackedUp("a")
				for _, id := range slices.Sorted(maps.Keys(c.Addrs)) {
					tc.end(c, id)
					c.Start(id)
					c.writeAndExpect(g, id.String())
					for _, s := range c.nodes {
						check(t, s.Heartbeats.CheckHeartbeat(t.Context(), c.openTarget()))
					}
				}
			})
		})
	}
}

func TestBackupGoesOnAfterACrashOfAllNodes(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		c.Kill(1)
		c.startAll()
		state := c.apply(g, put("k", "v", 0))
		for began := time.Now(); time.Since(began) < contents.HeartbeatLapse+time.Second; c.wait(time.Second) {
			c.expectFindings("while the heartbeat lapses")
		}
		c.expect("a", contents.Moment{}, state)
	})
}

// The original could not beat meanwhile, so its silence proves nothing.
func TestHeartbeatDoesNotLapseDuringAnOutage(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		c.keepsBucket("a clone", func() {
			clone.Start(1)
			c.wait(contents.HeartbeatPoll / 2)
			c.setBucketUp(false)
			clone.apply(g, put("k", "lab", 0))
			c.wait(2 * contents.HeartbeatLapse)
			c.setBucketUp(true)
			c.wait(2 * contents.HeartbeatLapse)
		})
		c.writeAndExpect(g, "real")
	})
}

func TestCloneFromBeforeLevel11StaysOut(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		c.top = level.Version10
		c.startAll()
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		c.stop(1)
		c.top = level.Version11
		c.startAll()
		c.wait(2 * contents.HeartbeatInterval)

		beat, _ := c.presentBeat()
		mirror, _, err := timeline.HeartbeatKeysOf(c.openTarget()).Get(t.Context(), 0)
		if beat.Generation != 1 || mirror != beat.Mirror() || err != nil {
			t.Errorf("the beat is %+v, and older programs find %+v: %v", beat, mirror, err)
		}
		c.keepsBucket("a clone", func() {
			clone.startAll()
			clone.apply(g, put("k", "lab", 0))
			c.wait(2 * contents.HeartbeatLapse)
			clone.expectFailing()
		})
		c.writeAndExpect(g, "real")
	})
}

func TestNodesAndAWaitingCloneFollowAChangeOfKey(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		clone := c.cloneDisks(1, 2, 3)
		defer clone.killAll()
		clone.startAll()
		for range 3 {
			beat, _ := c.presentBeat()
			beat.Versions = contents.MaxKeyVersions
			check(t, timeline.HeartbeatKeysOf(c.openTarget()).Put(t.Context(), beat))
			c.wait(contents.HeartbeatInterval + 2*contents.HeartbeatPoll)
		}
		c.wait(contents.HeartbeatInterval)

		left, err := timeline.HeartbeatKeysOf(c.openTarget()).List(t.Context(), 0)
		if !slices.Equal(left, []uint64{3, 4}) {
			t.Errorf("the bucket has the generations %v: %v", left, err)
		}
		for id, s := range clone.nodes {
			if !s.Heartbeats.IsExcluded(s.Host.View().Backup()) {
				t.Errorf("node %d of the clone is not excluded", id)
			}
		}
		c.stop(c.leader(g).Host.NodeID())
		c.writeAndExpect(g, "real")
	})
}

// Only its peers know the stalled beats, since the node was down when they were sent.
func TestStalledBeatsDoNotExcludeANodeThatMissedThem(t *testing.T) {
	simulateRunning(t, 3, func(t *testing.T, c *cluster) {
		c.createBackedUp("a")
		c.Kill(3)
		var stalled []contents.StoredBeat
		for range 4 {
			c.wait(contents.HeartbeatInterval + contents.HeartbeatPoll)
			beat, _ := c.presentBeat()
			stalled = append(stalled, beat)
		}
		c.Kill(1)
		c.Kill(2)
		c.startAll()
		for _, beat := range stalled {
			check(t, timeline.HeartbeatKeysOf(c.openTarget()).Put(t.Context(), beat))
			c.wait(3 * contents.HeartbeatPoll)
		}
		c.expectFindings("after the stall")
	})
}

// A folder in the place of the object makes the directory refuse to replace it.
func TestObjectThatCannotBeReplacedIsReported(t *testing.T) {
	for name, tc := range map[string]struct {
		key     func(wire.ClusterID) string
		rewrite func(*cluster)
	}{
		"the floor":  {records.SortedUpToKey, (*cluster).sort},
		"the digest": {records.CatalogDigestKey, func(c *cluster) { c.createBackedUp("b") }},
	} {
		t.Run(name, func(t *testing.T) {
			simulateRunning(t, 1, func(t *testing.T, c *cluster) {
				c.createBackedUp("a")
				key := tc.key(c.openTarget().TimelineID)
				file := filepath.Join(c.source.URL, key)
				check(t, os.Remove(file))
				check(t, os.Mkdir(file, 0o700))
				tc.rewrite(c)
				if why := c.nodes[1].WorkErrors.First(local.AllWork...); !strings.Contains(why, "replace "+key) {
					t.Errorf("the node says %q", why)
				}

				check(t, os.Remove(file))
				c.wait(ship.RewriteRetryInterval + 2*contents.ShipInterval)
				c.expectFindings("once the object can be replaced")
				if _, err := os.Stat(file); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
