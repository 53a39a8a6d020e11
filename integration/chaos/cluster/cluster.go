// Package cluster runs the nodes of a chaos run, a test that injects faults into a cluster of real
// processes. It builds on package testbed, which starts and stops the processes. To that it adds a
// network address, a disk and a clock for each node, so that each can be made to fail alone. The
// nodes are flotilla's or etcd's.
//
// The package also queries the nodes as an operator would. It injects no faults itself, and checks
// nothing.
package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"sync"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/clock"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/integration/internal/testbed"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Groups is the number of the cluster's groups whose state machine is that of package kv. Their ids
// begin at 1.
const Groups = 2

// MemoryMiB is the memory that each node is given. It is the minimum that flotilla accepts, so that
// the node's caches and batches are small.
const MemoryMiB = 128

// Config describes a cluster.
type Config struct {
	// Dir holds the certificates, clocks and disks. LogDir holds the nodes' output.
	Dir, LogDir string
	// Program is the executable under test. It runs the administrative commands, and the nodes that
	// are added later.
	Program Program
	// InitialProgram is the executable with which the initial nodes begin. It is Program, or an
	// older release.
	InitialProgram Program
	// Env, if set, returns the variables to add to the environment of a node.
	Env                func(node int) []string
	Nodes, Replication int
	// Zones is the number of zones over which the nodes are spread, or 0 if they have none.
	Zones   int
	Network *network.Network
	// Site tells apart several clusters that share one Network. It is 0 for the first.
	Site int
	// HostName, if set, returns the host name under which the other nodes reach the node at an
	// address. Otherwise they use the address itself.
	HostName func(netip.Addr) string
	// Disk makes a node's disk: disk.Mount or disk.Plain.
	Disk func(dir string, seed uint64) (*disk.Disk, error)
	Seed uint64
	// Exited is called when a node's process ends other than through Kill or Stop. It is called
	// before Node.Running begins to return false.
	Exited func(*Node, testbed.Exit)
}

// Program is an executable that a node can run.
type Program struct {
	Path string
	// Version is the number of a flotilla release, or the constant Etcd, or empty for a build of
	// the working tree.
	Version string
}

// Etcd is the Version of a Program that is etcd.
const Etcd = "etcd"

// Cluster is the set of members. Its methods are safe for concurrent use, but only one may add a
// member at a time.
type Cluster struct {
	Config
	bed *testbed.Cluster
	// NativeTLS and EtcdTLS have an administrator's certificate, for flotilla's own protocol and
	// for etcd's API. Both are nil if the nodes are etcd's. HTTP is a client that sends the
	// cluster's token.
	NativeTLS, EtcdTLS *tls.Config
	HTTP               *http.Client

	mu struct {
		sync.Mutex
		members []*Node
	}
}

// New prepares the initial nodes, and starts none.
func New(ctx context.Context, cfg Config) (c *Cluster, err error) {
	c = &Cluster{Config: cfg}
	bed := testbed.Config{
		Dir:         c.Dir,
		LogDir:      c.LogDir,
		Bin:         c.Program.Path,
		PublicHTTP:  true,
		HTTPTimeout: httpTimeout,
	}
	if c.IsEtcd() {
		bed.Bin, bed.EtcdBin = "", c.Program.Path
	}

	c.bed, err = testbed.New(ctx, bed)
	if err != nil {
		return nil, err
	}

	c.HTTP = &http.Client{Transport: bearer{c.bed.Token, &http.Transport{}}}
	if !c.IsEtcd() {
		source, err := pki.OpenClient(c.bed.AdminCertificate(), "flotilla")
		if err != nil {
			return nil, err
		}
		c.NativeTLS = source.DialNode(pki.ClientProtocol, wire.NoNode)
		c.EtcdTLS, err = rig.ClientTLS(c.bed.AdminCertificate(), "")
		if err != nil {
			return nil, err
		}
	}

	for range c.Nodes {
		if _, err := c.add(ctx, testbed.Found, &c.InitialProgram); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// IsEtcd reports whether the nodes are etcd's.
func (c *Cluster) IsEtcd() bool { return c.Program.Version == Etcd }

// Add prepares one more member, under an id that was never used. It joins when it is started.
func (c *Cluster) Add(ctx context.Context) (*Node, error) {
	return c.add(ctx, testbed.Join, &c.Program)
}

// add prepares a member that runs program, with its address, clock and disk. origin says whether it
// founds the cluster together with others, or joins it.
func (c *Cluster) add(ctx context.Context, origin testbed.Origin, program *Program) (*Node, error) {
	id := c.bed.NextID()
	n := &Node{cluster: c}
	n.program.Store(program)
	place, err := c.Network.Add(c.host(id))
	if err != nil {
		return nil, err
	}

	n.Clock, err = clock.New(c.bed.Path(fmt.Sprint("clock-", id)))
	if err != nil {
		return nil, err
	}

	n.Disk, err = c.Disk(c.bed.Path(fmt.Sprint("disk-", id)), c.Seed+uint64(id)<<32)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("make the disk of node %d: %w", id, err), n.Clock.Close())
	}

	cfg := testbed.NodeConfig{
		Origin:      origin,
		Place:       place,
		Disk:        n.Disk,
		Crashpoints: true,
		Exited:      func(e testbed.Exit) { c.Exited(n, e) },
	}
	if c.HostName != nil {
		cfg.HostName = c.HostName(place.Addr())
	}

	n.Node, err = c.bed.Add(ctx, cfg)
	if err != nil {
		return nil, errors.Join(err, n.Disk.Close(), n.Clock.Close())
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	n.Zone = c.smallestZone()
	c.mu.members = append(c.mu.members, n)
	return n, nil
}

// hostsPerSite is the size of each site's range of host numbers in the network. No run adds that
// many nodes, so the ranges never overlap.
const hostsPerSite = 1 << 15

// host returns the number that the node with this id has in the network.
func (c *Cluster) host(id int) int { return c.Site*hostsPerSite + id }

// smallestZone returns the zone with the fewest members, or "" without zones. The caller
// holds c.mu.
func (c *Cluster) smallestZone() (smallest string) {
	sizes := map[string]int{}
	for _, n := range c.mu.members {
		sizes[n.Zone]++
	}
	for i := range c.Zones {
		// The zones are named a, b, c and so on.
		if zone := string(rune('a' + i)); i == 0 || sizes[zone] < sizes[smallest] {
			smallest = zone
		}
	}
	return smallest
}

// Members returns the members in the order of their ids, whether they run or not.
func (c *Cluster) Members() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.members)
}

// Retire ends n and releases its disk. The other members are not notified.
func (c *Cluster) Retire(n *Node) error {
	c.mu.Lock()
	c.mu.members = slices.DeleteFunc(c.mu.members, func(m *Node) bool { return m == n })
	c.mu.Unlock()
	return errors.Join(c.bed.Retire(n.Node), n.Clock.Close())
}

// Close retires all members.
func (c *Cluster) Close() error {
	Kill(c.Members()...)
	c.HTTP.CloseIdleConnections()
	return errors.Join(append(testbed.Map(c.Members(), c.Retire), c.bed.Close())...)
}

// Without returns the members that are not among nodes.
func (c *Cluster) Without(nodes ...*Node) []*Node {
	return slices.DeleteFunc(c.Members(), func(n *Node) bool { return slices.Contains(nodes, n) })
}

// Among returns those of nodes that have one of the ids.
func Among(nodes []*Node, ids []wire.NodeID) []*Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *Node) bool {
		return !slices.Contains(ids, wire.NodeID(n.ID))
	})
}

// HaveMajority reports whether nodes include a majority of the voters of g. While g is moving to
// other nodes, they must also include a majority of the voters that it is to have in the end.
func HaveMajority(nodes []*Node, g protocol.GroupStatus) bool {
	majorityOf := func(voters []wire.NodeID) bool { return 2*len(Among(nodes, voters)) > len(voters) }
	return majorityOf(g.Voters) && (!g.Moving || majorityOf(g.WantedVoters))
}

// Hosts returns the numbers that nodes have in the network. At site 0 these are their ids.
func Hosts(nodes []*Node) []int { return testbed.Map(nodes, (*Node).Host) }

// IDs returns the ids of nodes.
func IDs(nodes []*Node) []int { return testbed.Map(nodes, func(n *Node) int { return n.ID }) }
