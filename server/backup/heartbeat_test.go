package backup

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/sparse"
	"flotilla/raft/wire"
)

// cloneDisks returns a cluster on copies of the nodes' disks, which has a network of its own and
// the same backup. The caller starts and kills it.
func (c *cluster) cloneDisks(ids ...flotilla.NodeID) *cluster {
	clone := newCluster(c.t, len(c.addrs))
	clone.ca, clone.source = c.ca, c.source
	synctest.Wait() // No node writes until the clock goes on.
	for _, id := range ids {
		check(c.t, os.CopyFS(filepath.Join(clone.dir, id.String()), sparse.DirFS(filepath.Join(c.dir, id.String()))))
	}
	return clone
}

// keepsBucket fails the test if an object other than the heartbeat comes or goes during do.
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
	c.crash(id)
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
			c.wait(2 * heartbeatLapse)
			clone.expectFailing()
			c.expectFindings("at the original")
			anew := catalog.Backup{To: c.source.URL, Series: 1}
			if err := clone.nodes[1].Configure(t.Context(), anew); wire.CodeOf(err) != wire.CodeConflict {
				t.Errorf("beside its original, configuring the clone ends with %v", err)
			}
		})
		c.keepsBucket("a clone that restarts after the end of its original", func() {
			c.crash(1)
			c.wait(2 * heartbeatLapse)
			clone.crash(1)
			clone.startAll()
			c.wait(2 * heartbeatLapse)
			clone.expectFailing()
		})
		c.expect("a", Moment{}, original)

		check(t, clone.nodes[1].Configure(t.Context(), settings))
		c.wait(2 * shipInterval)
		c.expect("a", Moment{}, lab)
		clone.expectFindings("after the configuration")
		clone.stop(1)
		clone.startAll()
		clone.writeAndExpect(g, "after a restart")
	})
}
