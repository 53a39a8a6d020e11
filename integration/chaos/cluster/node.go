package cluster

import (
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"

	"flotilla/integration/chaos/clock"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/internal/testbed"
)

// Node is a testbed.Node with a disk and a clock that faults can change. Its data directory, Data,
// may be on a file system that this process serves, so only other processes may open it; see
// package disk.
type Node struct {
	*testbed.Node
	Zone  string
	Disk  *disk.Disk
	Clock *clock.Clock

	cluster *Cluster
	program atomic.Pointer[Program]
}

// Host returns the node's number in the test's network. A run can have two clusters, called sites,
// whose node ids overlap. This number is unique across both.
func (n *Node) Host() int { return n.cluster.host(n.ID) }

// String names the node in messages.
func (n *Node) String() string {
	if n.cluster.Site > 0 {
		return fmt.Sprintf("node %d of the other site", n.ID)
	}
	return fmt.Sprint("node ", n.ID)
}

// Version returns the Version of the node's Program.
func (n *Node) Version() string { return n.program.Load().Version }

// Upgrade makes the next start use the program under test.
func (n *Node) Upgrade() { n.program.Store(&n.cluster.Program) }

// Start starts the node unless it is running. It does not wait for the node to be ready.
func (n *Node) Start() error {
	c, program := n.cluster, n.program.Load()
	launch := testbed.Launch{
		Bin:   program.Path,
		Flags: n.flags(program.Version),
		Env:   []string{n.Clock.Env()},
	}
	if c.Env != nil {
		launch.Env = append(launch.Env, c.Env(n.ID)...)
	}
	return n.StartWith(launch)
}

// flags returns the node's flags for a version of the program, where "" is the program under test.
// They make thresholds and intervals small, so that snapshots, new log files, scrubs and
// comparisons of replicas come within seconds. Etcd keeps its default timers, which are
// flotilla's too.
func (n *Node) flags(version string) []string {
	c, args := n.cluster, []string{"--debug"}
	if version == Etcd {
		return []string{"--log-level", "warn"}
	}
	args = append(args, "--snapshot-threshold", "128KiB", "--snapshot-chunk", "16KiB", "--scrub-interval", "2s")
	args = append(args, "--check-interval", "5s", "--etcd-listen", n.Addr, "--etcd-tls")
	args = append(args, "--memory", fmt.Sprint(MemoryMiB, "MiB"))
	if n.Zone != "" {
		args = append(args, "--zone", n.Zone)
	}

	// Only a node that founds the cluster, rather than joins it, is given the cluster's settings.
	if n.Origin() == testbed.Found {
		args = append(args, "--groups", strconv.Itoa(Groups), "--replication", strconv.Itoa(c.Replication))
	}
	return args
}

// Start starts those of the nodes that do not run.
func Start(nodes ...*Node) error { return errors.Join(testbed.Map(nodes, (*Node).Start)...) }

// Kill ends those of the nodes that run with SIGKILL, as testbed.Kill does.
func Kill(nodes ...*Node) {
	testbed.Kill(testbed.Map(nodes, func(n *Node) *testbed.Node { return n.Node })...)
}
