// Package clustertest runs a cluster of your state machines inside one test, so that the test can
// stop, kill and restart nodes, cut the network between them, wipe their disks, and back up and
// restore the cluster. The nodes are real, with their logs in the test's temporary directory. Only
// the network is simulated.
//
// So it also works under testing/synctest, where waiting for an election takes no time:
//
//	synctest.Test(t, func(t *testing.T) {
//		c := clustertest.Start(t, 3, flotilla.Config{NewMachine: newCounter})
//		c.Partition(c.Leader(1)) // the others elect a new one
//		_, err := c.Node(c.Leader(1)).Group(1).ProposeWait(t.Context(), []byte("add"))
//		c.Heal()
//	})
package clustertest

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
)

// timeout bounds every wait, generously enough for a starved machine.
const timeout = 2 * time.Minute

// often is the schedule on which the cluster checks a condition.
var often = poll.Every(10 * noderig.PeerDelay)

// Cluster is a running cluster. Its methods must be called from the test's goroutine, because they
// fail the test on an error.
type Cluster struct {
	t      testing.TB
	config func(flotilla.NodeID) flotilla.Config
	rig    *noderig.Cluster[*flotilla.Host]
	// wiped has the nodes that have not run since Wipe, and joining those of them that Restart has
	// started and that wait for their admission.
	wiped   map[flotilla.NodeID]bool
	joining map[flotilla.NodeID]*opening
	// backups counts the archives that Backup has written.
	backups int
	// cut has both directions of each link that Partition has cut.
	cut map[link]bool
}

type link struct{ from, to flotilla.NodeID }

// Start bootstraps a cluster of n nodes, with the ids 1 to n, and waits until all are ready. The
// cluster ends with the test.
//
// Each node gets a copy of cfg, which needs only NewMachine. Start sets the fields that name the
// node, its directory, its addresses and its certificate. If cfg has a Logger, each line gets the
// node's id.
func Start(t testing.TB, n int, cfg flotilla.Config) *Cluster {
	t.Helper()
	return StartEach(t, n, func(flotilla.NodeID) flotilla.Config { return cfg })
}

// StartEach is like Start, but gives each node its own configuration. That is needed for state
// machines that store their state on disk, in a different file on each node. It calls config at
// every start of a node.
func StartEach(t testing.TB, n int, config func(flotilla.NodeID) flotilla.Config) *Cluster {
	t.Helper()
	if n < 1 {
		t.Fatalf("a cluster of %d nodes", n)
	}

	c := &Cluster{
		t:       t,
		config:  config,
		wiped:   map[flotilla.NodeID]bool{},
		joining: map[flotilla.NodeID]*opening{},
		cut:     map[link]bool{},
	}
	c.rig = noderig.New(noderig.Simulate(t, noderig.PeerDelay), noderig.Options[*flotilla.Host]{
		Nodes: n,
		Start: c.awaitOpen,
		Kill:  (*flotilla.Host).Kill,
	})
	t.Cleanup(func() {
		for id := range c.joining {
			c.cancelJoin(id)
		}
	})
	c.openAll()
	return c
}

// openAll starts all nodes, and waits until they are ready.
func (c *Cluster) openAll() {
	c.t.Helper()
	for _, id := range c.rig.IDs() {
		c.open(id)
	}
	for _, id := range c.rig.IDs() {
		c.WaitReady(id)
	}
}

func (c *Cluster) check(what string, id flotilla.NodeID, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("%s node %d: %v", what, id, err)
	}
}

// Node returns a running node. A Restart replaces the Host, so call Node again after it. If the
// node was wiped and is still joining, Node waits for its admission.
func (c *Cluster) Node(id flotilla.NodeID) *flotilla.Host {
	c.t.Helper()
	if c.joining[id] != nil {
		c.rig.Start(id)
	}
	if c.rig.Nodes[id] == nil {
		c.t.Fatalf("node %d does not run", id)
	}
	return c.rig.Nodes[id]
}

// Running returns the ids of the nodes that run, sorted. It omits a node for which Node would wait.
func (c *Cluster) Running() []flotilla.NodeID {
	c.t.Helper()
	for id, o := range c.joining {
		if o.isDone() {
			c.rig.Start(id)
		}
	}
	return c.rig.Running()
}

// Dir returns a node's data directory.
func (c *Cluster) Dir(id flotilla.NodeID) string { return c.rig.DirOf(id) }

// WaitReady waits until a node is ready.
func (c *Cluster) WaitReady(id flotilla.NodeID) {
	c.t.Helper()
	noderig.AwaitReady(c.t, c.Node(id), timeout)
}

// Leader waits until a node leads the group with a majority behind it, and returns that node. So it
// never returns a leader that was cut off and has yet to notice.
func (c *Cluster) Leader(group flotilla.GroupID) flotilla.NodeID {
	c.t.Helper()
	var leader flotilla.NodeID
	often.For(timeout).Until(c.t, fmt.Sprintf("group %d has a leader", group), func() bool {
		for _, id := range c.Running() {
			if c.leads(id, group) {
				leader = id
				return true
			}
		}
		return false
	})
	return leader
}

// leads reports whether node id leads the group, and a majority of the voters can reach it and
// follow it.
func (c *Cluster) leads(id flotilla.NodeID, group flotilla.GroupID) bool {
	own, _ := c.rig.Nodes[id].Replica(group)
	following := 0
	for _, voter := range own.Voters {
		if node := c.rig.Nodes[voter]; node != nil && !c.cut[link{id, voter}] {
			if theirs, _ := node.Replica(group); theirs.Leader == id && theirs.Term == own.Term {
				following++
			}
		}
	}
	return own.Leader == id && 2*following > len(own.Voters)
}

// Stop closes a node gracefully: it hands its leaderships over first.
func (c *Cluster) Stop(id flotilla.NodeID) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if c.cancelJoin(id) {
		return
	}
	node := c.Node(id)
	delete(c.rig.Nodes, id)
	c.check("stop", id, node.Close(ctx))
}

// Kill stops a node as kill -9 would. The others notice after an election timeout.
func (c *Cluster) Kill(id flotilla.NodeID) {
	c.t.Helper()
	if !c.cancelJoin(id) {
		c.rig.Kill(id)
	}
}

// Wipe kills a node if it runs, and removes its data directory, as if its disk were lost. Files
// that a machine keeps elsewhere stay.
//
// After a Restart the node joins the cluster again, and gets new replicas. But if a group has no
// majority without the wiped disks, the node waits until the test gives them up at a node that has
// its data. Host.Health lists it there as waiting.
func (c *Cluster) Wipe(id flotilla.NodeID) {
	c.t.Helper()
	c.checkExists(id)
	if c.isStarted(id) {
		c.Kill(id)
	}
	c.check("wipe", id, os.RemoveAll(c.Dir(id)))
	c.wiped[id] = true
}

func (c *Cluster) checkExists(id flotilla.NodeID) {
	c.t.Helper()
	if c.rig.Addrs[id] == "" {
		c.t.Fatalf("the cluster has no node %d", id)
	}
}

func (c *Cluster) isStarted(id flotilla.NodeID) bool {
	return c.rig.Nodes[id] != nil || c.joining[id] != nil
}

// Restart starts a node from its directory, with new state machines. If the node runs, it is
// stopped first. Restart does not wait until the node is ready, because that needs a majority: call
// WaitReady for that.
func (c *Cluster) Restart(id flotilla.NodeID) {
	c.t.Helper()
	c.checkExists(id)
	if c.isStarted(id) {
		c.Stop(id)
	}
	c.open(id)
}

// Join adds a node to the cluster, waits until it is ready, and returns its id. Replicas then move
// to it automatically.
func (c *Cluster) Join() flotilla.NodeID {
	c.t.Helper()
	id := c.rig.AddJoiner()
	c.open(id)
	c.WaitReady(id)
	return id
}

// Partition cuts the network between the given nodes and all others, until Heal. The given nodes
// still reach each other.
func (c *Cluster) Partition(side ...flotilla.NodeID) {
	for _, other := range c.rig.Partition(side...) {
		for _, id := range side {
			c.cut[link{id, other}], c.cut[link{other, id}] = true, true
		}
	}
}

// Heal ends all partitions.
func (c *Cluster) Heal() {
	c.rig.Net.Heal()
	clear(c.cut)
}
