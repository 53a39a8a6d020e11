package backup_test

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/sparse"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/timeline"
)

// cloneDisks returns a cluster on copies of the nodes' disks, which has a network of its own and
// the same backup. The caller starts and kills it.
func (c *cluster) cloneDisks(ids ...flotilla.NodeID) *cluster {
	clone := newCluster(c.t, len(c.Addrs))
	clone.CA, clone.source = c.CA, c.source
	synctest.Wait() // No node writes until the clock goes on.
	for _, id := range ids {
		check(c.t, os.CopyFS(clone.DirOf(id), sparse.DirFS(c.DirOf(id))))
	}
	return clone
}

// keepsBucket fails the test if an object comes or goes during do. The heartbeat may be replaced.
func (c *cluster) keepsBucket(what string, do func()) {
	c.t.Helper()
	keys := func() (keys []string) {
		check(c.t, fs.WalkDir(os.DirFS(c.source.URL), ".", func(key string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() && !strings.HasPrefix(key, ".") {
				keys = append(keys, key)
			}
			return err
		}))
		return keys
	}
	before := keys()
	do()
	if after := keys(); !slices.Equal(before, after) {
		c.t.Errorf("%s has changed the bucket from\n%q to\n%q", what, before, after)
	}
}

func (c *cluster) expectFindings(when string, want ...string) {
	c.t.Helper()
	if got := c.findings(); !slices.Equal(got, want) {
		c.t.Errorf("%s, the findings are %v, want %v", when, got, want)
	}
}

func (c *cluster) expectFailing() {
	c.t.Helper()
	if got := c.findings(); !slices.Contains(got, "backup_failing") {
		c.t.Errorf("the findings are %v", got)
	}
}

// stop shuts the shipper of a node down cleanly, and then ends the node.
func (c *cluster) stop(id flotilla.NodeID) {
	c.nodes[id].Close()
	c.Kill(id)
}

func TestCloneStaysOutOfTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		original := c.writeAndExpect(g, "real")
		clone := c.cloneDisks(1)
		defer clone.killAll()
		settings := catalog.Backup{To: c.source.URL}

		var lab recordedState
		c.keepsBucket("a clone", func() {
			clone.startAll()
			lab = clone.apply(g, put("k", "lab", 0))
			c.wait(2 * contents.HeartbeatLapse)
			clone.expectFailing()
			c.expectFindings("at the original")
			anew := catalog.Backup{To: c.source.URL, Series: 1}
			if err := clone.nodes[1].Configurer.Configure(t.Context(), anew); wire.CodeOf(err) != wire.CodeConflict {
				t.Errorf("beside its original, configuring the clone ends with %v", err)
			}
		})
		c.keepsBucket("a clone that restarts after the end of its original", func() {
			c.Kill(1)
			c.wait(2 * contents.HeartbeatLapse)
			clone.Kill(1)
			clone.startAll()
			c.wait(2 * contents.HeartbeatLapse)
			clone.expectFailing()
		})
		c.expect("a", contents.Moment{}, original)

		check(t, clone.nodes[1].Configurer.Configure(t.Context(), settings))
		c.wait(2 * contents.ShipInterval)
		c.expect("a", contents.Moment{}, lab)
		clone.expectFindings("after the configuration")
		clone.stop(1)
		clone.startAll()
		clone.writeAndExpect(g, "after a restart")
	})
}

// refuseBeats makes the directory refuse the heartbeat and nothing else, until allow is called.
func (c *cluster) refuseBeats() (allow func()) {
	synctest.Wait()
	folder := filepath.Join(c.source.URL, "heartbeats")
	check(c.t, os.RemoveAll(folder))
	check(c.t, os.Symlink("nowhere", folder))
	return func() { check(c.t, os.Remove(folder)) }
}

func TestHeartbeatThatCannotBeStoredIsAFinding(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		allow := c.refuseBeats()
		c.wait(contents.HeartbeatLapse - contents.HeartbeatInterval - 2*contents.HeartbeatPoll)
		c.expectFindings("after one beat has failed")
		c.wait(contents.HeartbeatInterval + 2*contents.HeartbeatPoll)
		c.expectFindings("after the lapse", "backup_unguarded")
		c.writeAndExpect(g, "without a heartbeat")

		err := c.nodes[1].Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL})
		if wire.CodeOf(err) != wire.CodeConflict || !strings.Contains(err.Error(), "cannot store the heartbeat") {
			t.Errorf("the configuration ends with %v", err)
		}
		allow()
		c.wait(contents.HeartbeatInterval)
		c.expectFindings("once the bucket takes the beats")
	})
}

// presentBeat returns the heartbeat, and its file.
func (c *cluster) presentBeat() (contents.StoredBeat, string) {
	synctest.Wait()
	keys := timeline.HeartbeatKeysOf(c.openTarget())
	beat, err := keys.Find(c.t.Context())
	check(c.t, err)
	return beat, keys.Name(beat.Generation)
}

func TestStalledBeatsDoNotStopTheBackup(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		var stalled []contents.StoredBeat
		for range 4 {
			beat, _ := c.presentBeat()
			stalled = append(stalled, beat)
			c.wait(contents.HeartbeatInterval + contents.HeartbeatPoll)
		}
		c.Kill(1)
		c.startAll()
		for _, beat := range stalled {
			c.wait(3 * contents.HeartbeatPoll)
			check(t, timeline.HeartbeatKeysOf(c.openTarget()).Put(t.Context(), beat))
		}
		c.wait(contents.HeartbeatLapse + 2*contents.HeartbeatPoll)
		c.writeAndExpect(g, "after the stall")
		c.expectFindings("after the stall")
	})
}

func TestDamagedHeartbeatIsNamedAndKept(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		g := c.createBackedUp("a")
		_, file := c.presentBeat()
		check(t, os.WriteFile(file, []byte("damaged"), 0o600))
		c.wait(2 * contents.HeartbeatLapse)
		state := c.apply(g, put("k", "v", 0))
		c.wait(contents.ShipInterval)

		s := c.nodes[1]
		shown, _ := s.Comparer.HandleShowHeartbeat(t.Context(), ops.BackupLocation{})
		_, ofPurge := c.reader().HasWriter(t.Context(), func() (bool, error) { return false, nil })
		for guard, says := range map[string]any{
			"the uploads":       s.WorkErrors.First(local.WorkShipping),
			"the finding":       s.Heartbeats.Findings(),
			"the configuration": s.Configurer.Configure(t.Context(), catalog.Backup{To: c.source.URL}),
			"a recovery":        shown.Error,
			"a purge":           ofPurge,
		} {
			if text := fmt.Sprint(says); !strings.Contains(text, file) || !strings.Contains(text, "delete it") {
				t.Errorf("%s says %q", guard, text)
			}
		}
		if content, err := os.ReadFile(file); string(content) != "damaged" {
			t.Errorf("the object has become %q: %v", content, err)
		}

		check(t, os.Remove(file))
		c.wait(2 * contents.HeartbeatInterval)
		c.expect("a", contents.Moment{}, state)
		c.expectFindings("after the deletion")
	})
}
