// Package cluster runs the nodes of a chaos run: real processes of flotilla or etcd, each with a network, a disk and a clock of its
// own. It starts and stops them as an operator would, and asks them what an operator can ask. It injects nothing and judges nothing.
package cluster

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"

	"flotilla/client/protocol"
	"flotilla/integration/chaos/clock"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/etcd/rig"
	"flotilla/integration/etcd/rig/network"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Groups is the number of groups of kv. Their ids begin at 1.
const Groups = 2

// MemoryMiB is the memory of a node: the least that flotilla takes. Its caches and batches shrink with it.
const MemoryMiB = 128

// Config describes a cluster.
type Config struct {
	// Dir takes certificates, clocks and the disks. LogDir takes what the nodes print.
	Dir, LogDir string
	// Program is the executable under test. Commands use it, and so do nodes, unless the founders begin with an older one.
	Program Program
	// Founder is what the first nodes begin with.
	Founder Program
	// Env returns what is added to the environment of a node.
	Env                func(node int) []string
	Nodes, Replication int
	// Zones is the number of zones, or 0.
	Zones   int
	Network *network.Network
	// HostName returns the name by which the others know the node at an address. If it is nil, they know the address.
	HostName func(netip.Addr) string
	// Defaults leaves the nodes their default memory, thresholds and intervals. Otherwise those are as small as possible.
	Defaults bool
	// Disk makes a node's disk: disk.Mount or disk.Plain.
	Disk func(dir string, seed uint64) (*disk.Disk, error)
	Seed uint64
	// Exited is called when a process ends that neither Kill nor Stop has ended, before Node.Running says so.
	Exited func(*Node, Exit)
}

// Program is an executable that a node can run.
type Program struct {
	Path string
	// Version is a released version of flotilla, Etcd, or empty for the working tree.
	Version string
}

// Etcd is the Version of a Program that is etcd.
const Etcd = "etcd"

// Cluster is the set of members. Its methods are safe for concurrent use, but only one may add a member at a time.
type Cluster struct {
	Config
	// NativeTLS, EtcdTLS and HTTP let a client do everything. For etcd the first two are nil.
	NativeTLS, EtcdTLS *tls.Config
	HTTP               *http.Client
	founders           []*Node

	mu struct {
		sync.Mutex
		members []*Node
		lastID  int
	}
}

// New prepares the founders, and starts none.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	c := &Cluster{Config: cfg}
	token := rand.Text()
	c.HTTP = &http.Client{Transport: bearer{token, &http.Transport{}}}
	if err := errors.Join(os.MkdirAll(c.LogDir, 0o755), os.WriteFile(c.path("token"), []byte(token), 0o600)); err != nil {
		return nil, err
	}
	if !c.IsEtcd() {
		if err := c.makeAuthority(ctx); err != nil {
			return nil, err
		}
	}
	for range c.Nodes {
		n, err := c.Add(ctx)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		n.mu.program, n.mu.founder = c.Founder, true
		c.founders = append(c.founders, n)
	}
	return c, nil
}

// IsEtcd reports whether the nodes are etcd's.
func (c *Cluster) IsEtcd() bool { return c.Program.Version == Etcd }

func (c *Cluster) path(name string) string { return filepath.Join(c.Dir, name) }

func (c *Cluster) makeAuthority(ctx context.Context) error {
	if _, err := c.Run(ctx, "cert", "init", "--out", c.path("ca")); err != nil {
		return err
	}
	if _, err := c.Run(ctx, "cert", "client", "--ca", c.path("ca"), "--out", c.path("tls-client")); err != nil {
		return err
	}
	source, err := pki.OpenClient(c.path("tls-client"), "flotilla")
	if err != nil {
		return err
	}
	c.NativeTLS = source.DialNode(pki.ClientProtocol, wire.NoNode)
	c.EtcdTLS, err = rig.ClientTLS(c.path("tls-client"), "")
	return err
}

// Add prepares one more member, under an id that was never used. It joins when it is started.
func (c *Cluster) Add(ctx context.Context) (n *Node, err error) {
	c.mu.Lock()
	c.mu.lastID++
	n = &Node{ID: c.mu.lastID, Zone: c.smallestZone(), cluster: c}
	c.mu.Unlock()
	n.mu.program = c.Program
	if n.place, err = c.Network.Add(n.ID); err != nil {
		return nil, err
	}
	if !c.IsEtcd() {
		hosts := n.place.Addr().String() + "," + rig.ServerName("*")
		_, err := c.Run(ctx, "cert", "node", "--ca", c.path("ca"), "--node-id", strconv.Itoa(n.ID), "--host", hosts, "--out", n.path("tls"))
		if err != nil {
			return nil, err
		}
	}
	if n.Clock, err = clock.New(n.path("clock")); err != nil {
		return nil, err
	}
	if n.Disk, err = c.Disk(n.path("disk"), c.Seed+uint64(n.ID)<<32); err != nil {
		return nil, errors.Join(fmt.Errorf("make the disk of node %d: %w", n.ID, err), n.Clock.Close())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.members = append(c.mu.members, n)
	return n, nil
}

// smallestZone returns the zone with the fewest members, or "" without zones. The caller holds c.mu.
func (c *Cluster) smallestZone() (smallest string) {
	sizes := map[string]int{}
	for _, n := range c.mu.members {
		sizes[n.Zone]++
	}
	for i := range c.Zones {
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

// Retire ends n and gives up its disk. It does not tell the other members.
func (c *Cluster) Retire(n *Node) error {
	c.mu.Lock()
	c.mu.members = slices.DeleteFunc(c.mu.members, func(m *Node) bool { return m == n })
	c.mu.Unlock()
	Kill(n)
	return errors.Join(n.Disk.Close(), n.Clock.Close())
}

// Close retires all members.
func (c *Cluster) Close() error {
	var errs []error
	Kill(c.Members()...)
	for _, n := range c.Members() {
		errs = append(errs, c.Retire(n))
	}
	c.HTTP.CloseIdleConnections()
	return errors.Join(errs...)
}

// Without returns the members that are not among nodes.
func (c *Cluster) Without(nodes ...*Node) []*Node {
	return slices.DeleteFunc(c.Members(), func(n *Node) bool { return slices.Contains(nodes, n) })
}

// Among returns those of nodes that have one of the ids.
func Among(nodes []*Node, ids []wire.NodeID) []*Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *Node) bool { return !slices.Contains(ids, wire.NodeID(n.ID)) })
}

// HaveMajority reports whether nodes are a majority of the voters of g. While g moves, they must be one of its wanted voters too.
func HaveMajority(nodes []*Node, g protocol.GroupStatus) bool {
	of := func(voters []wire.NodeID) bool { return 2*len(Among(nodes, voters)) > len(voters) }
	return of(g.Voters) && (!g.Moving || of(g.WantedVoters))
}

// IDs returns the ids of nodes.
func IDs(nodes []*Node) (ids []int) {
	for _, n := range nodes {
		ids = append(ids, n.ID)
	}
	return ids
}
