package diskkinds_test

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

const (
	// kind is a named kind. The default kind is on disk too.
	kind         = "journal"
	commandBytes = 1 << 10
	// manyCommands shorten the log, and make a state so large that its snapshots are no copies.
	manyCommands = 100
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type cluster struct {
	*clustertest.Cluster
	*monitor
	// change, if set, edits the configuration at each start of a node.
	change func(flotilla.NodeID, *flotilla.Config)
	// written counts the commands of each group.
	written map[flotilla.GroupID]int
}

// run runs test on simulated time, with a cluster that is not started yet.
func run(t *testing.T, test func(*testing.T, *cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		test(t, &cluster{monitor: newMonitor(t), written: map[flotilla.GroupID]int{}})
	})
}

func (c *cluster) kinds() map[string]flotilla.DiskKind {
	return map[string]flotilla.DiskKind{"": {Open: c.Open}, kind: {Open: c.Open}}
}

func (c *cluster) start(nodes int) {
	c.Cluster = clustertest.StartEach(c.t, nodes, func(id flotilla.NodeID) flotilla.Config {
		cfg := flotilla.Config{Groups: 1, SnapshotThreshold: 16 << 10, DiskKinds: c.kinds()}
		if c.change != nil {
			c.change(id, &cfg)
		}
		return cfg
	})
}

func (c *cluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster) dirOf(node flotilla.NodeID, group flotilla.GroupID) string {
	return filepath.Join(c.Dir(node), "machines", "dirs", group.String())
}

func (c *cluster) createGroup() flotilla.GroupID {
	c.t.Helper()
	id, err := c.Node(1).Admin().CreateGroup(c.ctx(), kind, nil)
	check(c.t, err)
	return id
}

// write proposes n commands at the group's leader.
func (c *cluster) write(group flotilla.GroupID, n int) {
	c.t.Helper()
	g := c.Node(c.Leader(group)).Group(group)
	for range n {
		_, err := g.ProposeWait(c.ctx(), bytes.Repeat([]byte("x"), commandBytes))
		check(c.t, err)
		c.written[group]++
	}
	time.Sleep(time.Second)
}

// follower returns a running node that does not lead the group.
func (c *cluster) follower(group flotilla.GroupID) flotilla.NodeID {
	leader := c.Leader(group)
	if running := c.Running(); running[0] == leader {
		return running[1]
	}
	return c.Running()[0]
}

func (c *cluster) eventually(what string, holds func() bool) {
	c.t.Helper()
	poll.Every(100*time.Millisecond).For(2*time.Minute).Until(c.t, what, holds)
}

// awaitState waits until the replica at each running node serves, and has all commands.
func (c *cluster) awaitState(group flotilla.GroupID) {
	c.t.Helper()
	want := fmt.Sprint(c.written[group] * commandBytes)
	for _, id := range c.Running() {
		c.eventually(fmt.Sprintf("node %d has all commands of group %d", id, group), func() bool {
			if replica, here := c.Node(id).Replica(group); !here || replica.Err != nil {
				return false
			}
			got, err := c.Node(id).Group(group).QueryStale(c.ctx(), nil)
			return err == nil && string(got) == want
		})
	}
}

func (c *cluster) listAside(node flotilla.NodeID) []flotilla.Aside {
	c.t.Helper()
	list, err := c.Node(node).ListAside(c.ctx())
	check(c.t, err)
	return list
}

func (c *cluster) wantNothingAside() {
	c.t.Helper()
	for _, id := range c.Running() {
		if list := c.listAside(id); len(list) > 0 {
			c.t.Errorf("node %d has set aside %+v", id, list)
		}
	}
}

// onlyFolder returns the one folder that a node has set aside, and the content of the group's file
// in it.
func (c *cluster) onlyFolder(node flotilla.NodeID, reason string, group flotilla.GroupID) (flotilla.Aside, []byte) {
	c.t.Helper()
	list := slices.DeleteFunc(c.listAside(node), func(a flotilla.Aside) bool { return a.Kind != "folder" })
	if len(list) != 1 || list[0].Reason != reason || list[0].Problem != "" {
		c.t.Fatalf("node %d has set aside %+v, want one folder with the reason %q", node, list, reason)
	}
	folder := filepath.Join(c.Dir(node), list[0].Path)
	content, err := os.ReadFile(filepath.Join(folder, "machines", "dirs", group.String(), stateFile))
	check(c.t, err)
	return list[0], content
}

// hasLeftovers reports whether a node has the directory of a group, or anything that goes with it.
func (c *cluster) hasLeftovers(node flotilla.NodeID, group flotilla.GroupID) bool {
	names, err := filepath.Glob(c.dirOf(node, group) + "*")
	check(c.t, err)
	return len(names) > 0
}
