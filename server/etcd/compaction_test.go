package etcd_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/inside"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/keyspaces"
)

// makeHistory overwrites a key, which brings a new keyspace to revision 5.
func makeHistory(t *testing.T, c *etcdtest.Cluster, name string) {
	t.Helper()
	conn := c.Dial(c.Leader(name), name)
	for range 4 {
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
	}
}

func wantCompacted(t *testing.T, c *etcdtest.Cluster, name string, want int64) {
	t.Helper()
	leader := c.Node(c.Leader(name))
	id, _ := leader.Host.View().Keyspace(name)
	if got := leader.Keyspaces.Store().Lookup(id).Summary().Compacted; got != want {
		t.Fatalf("keyspace %s is compacted at %d, want %d", name, got, want)
	}
}

func TestCompactionFollowsKeyspaceThenClusterThenFlags(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{})
		n, own := c.Node(1), c.Create("own")
		c.Create("off")
		n.Keyspaces.AutoCompact(keyspaces.Retention{Age: time.Second})
		wantError(t, n.Host.Admin().Set(ctx, "compaction", "1h"), nil)
		wantError(t, inside.Admin(n.Host).SetKeyspace(ctx, "own", "compaction", "2"), nil)
		wantError(t, inside.Admin(n.Host).SetKeyspace(ctx, "off", "compaction", "off"), nil)
		for _, name := range []string{"default", "own", "off"} {
			makeHistory(t, c, name)
		}

		time.Sleep(10 * time.Second)
		wantCompacted(t, c, "default", 0)
		wantCompacted(t, c, "own", 3)
		before, _ := n.Host.Replica(own)
		wantError(t, n.Host.Admin().Set(ctx, "compaction", "unset"), nil)
		time.Sleep(10 * time.Second)
		wantCompacted(t, c, "default", 5)
		wantCompacted(t, c, "off", 0)
		if after, _ := n.Host.Replica(own); after.Commit != before.Commit {
			t.Errorf("the log of an idle keyspace has grown from %d to %d", before.Commit, after.Commit)
		}
	})
}

func TestCompactionSurvivesCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{})
		wantError(t, c.Node(1).Host.Admin().Set(t.Context(), "compaction", "20s"), nil)
		makeHistory(t, c, "default")
		for crashes := range 4 {
			time.Sleep(8 * time.Second)
			if crashes < 2 {
				wantCompacted(t, c, "default", 0)
			}
			c.Kill(1)
			time.Sleep(time.Hour) // a node cannot tell this from a clock that has jumped
			c.Restart(1)
		}
		time.Sleep(4 * time.Second)
		wantCompacted(t, c, "default", 5)
	})
}

func TestNodesCompareFlagsAndHandOnTheAgesOfRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		warns := func() bool {
			return slices.ContainsFunc(c.Node(2).Keyspaces.Findings(), func(f protocol.Finding) bool {
				return f.Code == "compaction_differs" && strings.Contains(f.Text, "1h of history while node 2")
			})
		}
		c.Node(2).Keyspaces.AutoCompact(keyspaces.Retention{Age: time.Hour})
		time.Sleep(16 * time.Second)
		if !warns() {
			t.Error("no warning of flags that differ")
		}

		wantError(t, c.Node(2).Host.Admin().Set(t.Context(), "compaction", "30s"), nil)
		makeHistory(t, c, "default")
		written := time.Now()
		time.Sleep(12 * time.Second)
		if warns() {
			t.Error("a warning of flags that do not apply")
		}

		// each comes back without ages, as a new replica does
		for id := flotilla.NodeID(1); id <= 3; id++ {
			dir := c.Node(id).Dir
			c.Kill(id)
			wantError(t, os.Remove(filepath.Join(dir, "history-ages")), nil)
			c.Restart(id)
			time.Sleep(5 * time.Second)
		}
		time.Sleep(time.Until(written.Add(41 * time.Second)))
		wantCompacted(t, c, "default", 5)
	})
}
