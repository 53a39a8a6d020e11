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
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/quictest"
)

const (
	// timeout bounds every wait, generously enough for a starved machine.
	timeout = 2 * time.Minute
	// delay is how long a datagram takes from one node to another.
	delay = time.Millisecond
)

// Cluster is a running cluster. Its methods must be called from the test's goroutine, because they
// fail the test on an error.
type Cluster struct {
	t       testing.TB
	config  func(flotilla.NodeID) flotilla.Config
	dir     string
	network *quictest.Network
	// founders has the addresses of the nodes that bootstrapped the cluster. Later nodes join it.
	// A restored cluster has no founders.
	founders map[flotilla.NodeID]string
	// size counts all nodes, also those that are stopped. Their ids are 1 to size.
	size    flotilla.NodeID
	running map[flotilla.NodeID]*flotilla.Host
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
		t:        t,
		config:   config,
		dir:      t.TempDir(),
		network:  quictest.NewNetwork(delay),
		size:     flotilla.NodeID(n),
		founders: map[flotilla.NodeID]string{},
		running:  map[flotilla.NodeID]*flotilla.Host{},
		wiped:    map[flotilla.NodeID]bool{},
		joining:  map[flotilla.NodeID]*opening{},
		cut:      map[link]bool{},
	}
	t.Cleanup(func() {
		defer c.network.Close()
		for id := range c.joining {
			c.cancelJoin(id)
		}
		for id, node := range c.running {
			if err := node.Kill(); err != nil {
				t.Errorf("end node %d: %v", id, err)
			}
		}
	})
	for id := range c.size {
		c.founders[id+1] = addr(id + 1)
	}
	c.openAll()
	return c
}

// openAll starts all nodes, and waits until they are ready.
func (c *Cluster) openAll() {
	c.t.Helper()
	for id := range c.size {
		c.open(id + 1)
	}
	for id := range c.size {
		c.WaitReady(id + 1)
	}
}

// addr is where node id listens on the simulated network.
func addr(id flotilla.NodeID) string { return fmt.Sprintf("127.0.%d.%d:7400", id>>8, id&0xff) }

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
	if o := c.joining[id]; o != nil {
		c.finishOpen(id, o)
	}
	if c.running[id] == nil {
		c.t.Fatalf("node %d does not run", id)
	}
	return c.running[id]
}

// Running returns the ids of the nodes that run, sorted. It omits a node for which Node would wait.
func (c *Cluster) Running() []flotilla.NodeID {
	c.t.Helper()
	for id, o := range c.joining {
		if o.isDone() {
			c.finishOpen(id, o)
		}
	}
	return slices.Sorted(maps.Keys(c.running))
}

// Dir returns a node's data directory.
func (c *Cluster) Dir(id flotilla.NodeID) string {
	return filepath.Join(c.dir, fmt.Sprint("node-", id))
}

// WaitReady waits until a node is ready.
func (c *Cluster) WaitReady(id flotilla.NodeID) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	c.check("wait for", id, c.Node(id).WaitReady(ctx))
}

// Leader waits until a node leads the group with a majority behind it, and returns that node. So it
// never returns a leader that was cut off and has yet to notice.
func (c *Cluster) Leader(group flotilla.GroupID) flotilla.NodeID {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for ; ctx.Err() == nil; _ = syncutil.Sleep(ctx, 10*delay) {
		for _, id := range c.Running() {
			if c.leads(id, group) {
				return id
			}
		}
	}
	c.t.Fatalf("group %d has no leader after %v", group, timeout)
	return 0
}

// leads reports whether node id leads the group, and a majority of the voters can reach it and
// follow it.
func (c *Cluster) leads(id flotilla.NodeID, group flotilla.GroupID) bool {
	own, _ := c.running[id].Replica(group)
	following := 0
	for _, voter := range own.Voters {
		if node := c.running[voter]; node != nil && !c.cut[link{id, voter}] {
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
	delete(c.running, id)
	c.check("stop", id, node.Close(ctx))
}

// Kill stops a node as kill -9 would. The others notice after an election timeout.
func (c *Cluster) Kill(id flotilla.NodeID) {
	c.t.Helper()
	if c.cancelJoin(id) {
		return
	}
	node := c.Node(id)
	delete(c.running, id)
	c.check("kill", id, node.Kill())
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
	if id < 1 || id > c.size {
		c.t.Fatalf("the cluster has no node %d", id)
	}
}

func (c *Cluster) isStarted(id flotilla.NodeID) bool {
	return c.running[id] != nil || c.joining[id] != nil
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
	c.size++
	c.open(c.size)
	c.WaitReady(c.size)
	return c.size
}

// Partition cuts the network between the given nodes and all others, until Heal. The given nodes
// still reach each other.
func (c *Cluster) Partition(side ...flotilla.NodeID) {
	for other := flotilla.NodeID(1); other <= c.size; other++ {
		if slices.Contains(side, other) {
			continue
		}
		for _, id := range side {
			c.network.Cut(addr(id), addr(other))
			c.cut[link{id, other}], c.cut[link{other, id}] = true, true
		}
	}
}

// Heal ends all partitions.
func (c *Cluster) Heal() {
	c.network.Heal()
	clear(c.cut)
}
