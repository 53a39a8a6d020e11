// Package noderig runs clusters of real nodes inside a test's process. It owns what all such
// clusters need: the network, the addresses, the directories, the certificates, and the list of
// running nodes. Its user says what a node is, and how to start and kill one:
//
//	var c *noderig.Cluster[*flotilla.Host]
//	c = noderig.New(noderig.Simulate(t, noderig.PeerDelay), noderig.Options[*flotilla.Host]{
//		Nodes: 3,
//		Start: func(id flotilla.NodeID) (*flotilla.Host, error) {
//			return flotilla.Open(t.Context(), c.Config(id, flotilla.Config{NewMachine: newCounter}))
//		},
//		Kill: (*flotilla.Host).Kill,
//	})
//	c.Start(c.IDs()...)
//	c.Kill(1)
//	c.Start(1) // from its directory
//
// It imports nothing above the root package, so the tests inside package server and the packages
// below that can use it.
package noderig

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/quictransport/pki"
)

// Options describe a cluster whose running nodes have the type N.
type Options[N any] struct {
	// Nodes is the number of founders, whose ids begin at 1.
	Nodes int
	// Start starts a node, usually with the result of Cluster.Config. It need not wait until the
	// node is ready.
	Start func(flotilla.NodeID) (N, error)
	// Kill stops a node as a crash would. A test that only calls Cluster.Config needs neither.
	Kill func(N) error

	// Name is the cluster's name. The default is "test".
	Name string
	// Validity is how long the nodes' certificates are valid. The default is an hour.
	Validity time.Duration
	// HostNames are the names that the nodes' certificates have besides 127.0.0.1.
	HostNames []string
	// OneMachine gives simulated nodes ports of 127.0.0.1, as on loopback. Otherwise each has an IP
	// address of its own.
	OneMachine bool
}

// Cluster is a set of nodes, of which any may run. Its methods fail the test on an error. It has no
// lock. A test may change the fields, to give a node another CA, directory or address at its next
// start.
type Cluster[N any] struct {
	Net *Network
	CA  *pki.Authority
	// Dir contains the nodes' data directories, and is free for other files of the test.
	Dir string
	// Addrs has the address of each node, whether it runs or not.
	Addrs map[flotilla.NodeID]string
	// Founders has the nodes that bootstrap the cluster, and the others join it. If it is nil, all
	// of Addrs are founders.
	Founders map[flotilla.NodeID]string
	// Nodes has the running nodes.
	Nodes map[flotilla.NodeID]N

	t       testing.TB
	options Options[N]
	// subnet sets the cluster's simulated addresses apart from those of others on its network.
	subnet int32
}

// New returns a cluster with a new CA, and starts no node. The end of the network's test kills the
// nodes that still run.
func New[N any](on *Network, o Options[N]) *Cluster[N] {
	on.t.Helper()
	o.Name = cmp.Or(o.Name, "test")
	o.Validity = cmp.Or(o.Validity, time.Hour)
	ca, err := pki.CreateCA(o.Name)
	if err != nil {
		on.t.Fatal(err)
	}

	c := &Cluster[N]{
		Net:     on,
		CA:      ca,
		Dir:     on.t.TempDir(),
		Addrs:   map[flotilla.NodeID]string{},
		Nodes:   map[flotilla.NodeID]N{},
		t:       on.t,
		options: o,
		subnet:  on.clusters.Add(1) - 1,
	}
	for id := range flotilla.NodeID(o.Nodes) {
		c.Add(id + 1)
	}
	c.t.Cleanup(func() { c.Kill(c.Running()...) })
	return c
}

// Add gives a node an address. A simulated node with an IP address of its own always gets the same.
func (c *Cluster[N]) Add(id flotilla.NodeID) {
	if c.Net.IsSimulated() && !c.options.OneMachine {
		c.Addrs[id] = fmt.Sprintf("127.%d.%d.%d:7400", c.subnet, 10+id>>8, id&0xff)
	} else {
		c.Addrs[id] = c.Net.reserve()
	}
}

// AddJoiner adds a node with the next id, which will join the cluster when it starts.
func (c *Cluster[N]) AddJoiner() flotilla.NodeID {
	if c.Founders == nil {
		c.Founders = maps.Clone(c.Addrs)
	}
	id := slices.Max(c.IDs()) + 1
	c.Add(id)
	return id
}

// IsFounder reports whether a node bootstraps the cluster, rather than joins it.
func (c *Cluster[N]) IsFounder(id flotilla.NodeID) bool {
	return c.Founders == nil || c.Founders[id] != ""
}

// IDs returns the ids of all nodes, sorted.
func (c *Cluster[N]) IDs() []flotilla.NodeID { return slices.Sorted(maps.Keys(c.Addrs)) }

// Running returns the ids of the running nodes, sorted.
func (c *Cluster[N]) Running() []flotilla.NodeID { return slices.Sorted(maps.Keys(c.Nodes)) }

// AddrsOf returns the addresses of the given nodes.
func (c *Cluster[N]) AddrsOf(ids ...flotilla.NodeID) (addrs []string) {
	for _, id := range ids {
		addrs = append(addrs, c.Addrs[id])
	}
	return addrs
}

// DirOf returns a node's data directory.
func (c *Cluster[N]) DirOf(id flotilla.NodeID) string {
	return filepath.Join(c.Dir, id.String())
}

// Credentials returns a new certificate for a node.
func (c *Cluster[N]) Credentials(id flotilla.NodeID, validity time.Duration) *pki.Credentials {
	c.t.Helper()
	hosts := append([]string{"127.0.0.1"}, c.options.HostNames...)
	bundle, err := c.CA.IssueNode(c.options.Name, id, hosts, validity)
	if err != nil {
		c.t.Fatal(err)
	}
	credentials, err := bundle.Credentials()
	if err != nil {
		c.t.Fatal(err)
	}
	return credentials
}

// Config returns cfg with the id, directory, address, socket and peers of a node. The node also
// gets the cluster's name and a new certificate, unless cfg has a CADir from which it issues its
// own. If cfg has a Logger, each line gets the node's id.
func (c *Cluster[N]) Config(id flotilla.NodeID, cfg flotilla.Config) flotilla.Config {
	c.t.Helper()
	cfg.NodeID, cfg.Dir = id, c.DirOf(id)
	cfg.Listen, cfg.Conn = c.Addrs[id], c.Net.ListenUDP(c.Addrs[id])
	switch {
	case c.Founders == nil:
		cfg.InitialCluster = maps.Clone(c.Addrs)
	case c.IsFounder(id):
		cfg.InitialCluster = c.Founders
	default:
		cfg.Join = slices.Concat(cfg.Join, c.AddrsOf(c.IDs()...))
	}
	if cfg.CADir == "" {
		cfg.Cluster, cfg.TLS = c.options.Name, pki.NewSource(c.Credentials(id, c.options.Validity))
	}
	if cfg.Logger != nil {
		cfg.Logger = cfg.Logger.With("node", id)
	}
	return cfg
}

// Start starts or restarts the given nodes. It does not wait until they are ready.
func (c *Cluster[N]) Start(ids ...flotilla.NodeID) {
	c.t.Helper()
	for _, id := range ids {
		if err := c.TryStart(id); err != nil {
			c.t.Fatalf("start node %d: %v", id, err)
		}
	}
}

// TryStart is like Start, but returns the error if the node refuses to start.
func (c *Cluster[N]) TryStart(id flotilla.NodeID) error {
	c.t.Helper()
	n, err := c.options.Start(id)
	if err == nil {
		c.Nodes[id] = n
	}
	return err
}

// Kill stops the given nodes as a crash would.
func (c *Cluster[N]) Kill(ids ...flotilla.NodeID) {
	c.t.Helper()
	for _, id := range ids {
		n, runs := c.Nodes[id]
		if !runs {
			c.t.Fatalf("node %d does not run", id)
		}
		delete(c.Nodes, id)
		// The test continues, so that a failure in its cleanup leaves no other node running.
		if err := c.options.Kill(n); err != nil {
			c.t.Errorf("kill node %d: %v", id, err)
		}
	}
}

// Cut drops all datagrams between two simulated nodes, until Net.Heal.
func (c *Cluster[N]) Cut(a, b flotilla.NodeID) { c.Net.Cut(c.Addrs[a], c.Addrs[b]) }

// Partition cuts the nodes in side off from the other nodes, and returns those. The nodes in side
// still reach each other, their clients, and nodes that are added later.
func (c *Cluster[N]) Partition(side ...flotilla.NodeID) (others []flotilla.NodeID) {
	others = slices.DeleteFunc(c.IDs(), func(id flotilla.NodeID) bool { return slices.Contains(side, id) })
	for _, id := range side {
		for _, other := range others {
			c.Cut(id, other)
		}
	}
	return others
}

// AwaitReady waits until a node is ready, and fails the test after the timeout.
func AwaitReady(t testing.TB, h *flotilla.Host, timeout time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := h.WaitReady(ctx); err != nil {
		t.Fatalf("node %d is not ready: %v: %+v", h.NodeID(), err, h.Status())
	}
}
