// Package etcdtest runs a cluster that serves etcd's API inside a test.
//
// Start uses real sockets on loopback, which any client and any other process can reach. Simulate
// uses a network in memory and the clock of a testing/synctest bubble. There a wait for an election
// or a lease takes no real time, and a busy machine causes no timeout:
//
//	synctest.Test(t, func(t *testing.T) {
//		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
//		kv := etcdserverpb.NewKVClient(c.Dial(1, "default"))
//		...
//	})
package etcdtest

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"flotilla"
	"flotilla/internal/host/probe"
	"flotilla/internal/node"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/quictransport/pki"
	"flotilla/server"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
)

// Domain is the DNS domain of the keyspaces. A client selects keyspace NAME with the host name
// NAME.etcd.test, and the nodes' certificates are valid for all such names.
const Domain = "etcd.test"

// timeout bounds every wait, generously enough for a starved machine.
const timeout = 2 * time.Minute

// electionTimeout returns the nodes' election timeout, which also bounds a handshake between them.
// On a starved machine with the race detector, a handshake takes seconds of real time.
func (c *Cluster) electionTimeout() time.Duration {
	if !c.rig.Net.IsSimulated() && testenv.Race() {
		return 4 * time.Second
	}
	return time.Second
}

// Options describe a cluster. The zero value is one node without TLS.
type Options struct {
	Nodes int
	TLS   bool
	// Host and Server, if set, edit a node's configuration before it starts.
	Host   func(*flotilla.Config)
	Server func(*etcd.Config)
	// Memory is the amount of memory, in bytes, that each node assumes it has. See mvcc.Options.
	Memory int64
	// FreeSpace, if set, is called to learn the free disk space in a directory, in place of asking
	// the file system.
	FreeSpace func(dir string) (int64, error)
	// Panics says that the test expects panics, which the nodes catch. Otherwise a caught panic
	// fails the test.
	Panics bool
	// Complete adds the other parts of "flotilla serve" to each node: the server of flotilla's own
	// protocol, the HTTP port and the backup. Simulate always sets it, but its nodes have no
	// HTTP port.
	Complete bool
	// DialSource, if set, opens the connections from a node to the sources of its keyspaces. It can
	// return an error to refuse a connection, or call Cluster.DialTCP.
	DialSource func(ctx context.Context, from flotilla.NodeID, addr string) (net.Conn, error)
	// Validity is how long the nodes' certificates are valid. The default is an hour.
	Validity time.Duration
	// Replaces, if set, is a cluster that has stopped. Each new node serves etcd's API at the
	// address of the old node with the same id.
	Replaces *Cluster
	// RoundTrip, if set, is the round trip between the nodes of a simulated cluster.
	RoundTrip time.Duration
	// NoKeyspaces starts each node with server.Open alone, as a program does that embeds flotilla.
	// A Node then has only Host and Dir. It is for flotilla's own tests.
	NoKeyspaces bool
}

// Node is one running node.
type Node struct {
	Host      *flotilla.Host
	Keyspaces *keyspaces.Node
	Server    *etcd.Server
	// Links manages the links by which keyspaces follow sources on the cluster's network. It is for
	// flotilla's own tests.
	Links *link.Manager
	// Addr is where Server listens. It stays the same after Restart.
	Addr string
	// Dir is the data directory.
	Dir string
	// HTTPAddr is where the node serves its status page and metrics, without TLS. It is set only
	// with Start and Options.Complete, and changes with Restart.
	HTTPAddr string

	kill func() error
}

// Cluster is a running cluster. Its methods must be called from the test's goroutine, and fail the
// test on an error.
type Cluster struct {
	// CA signs the certificates of the cluster "test".
	CA *pki.Authority

	t       testing.TB
	options Options
	rig     *noderig.Cluster[*Node]
	// etcdAddrs has the address of etcd's API for every node that has ever run.
	etcdAddrs map[flotilla.NodeID]string
	// poolsEmptied is true once NativeConfig has emptied the sync.Pools for this cluster's bubble.
	// The clusters of a network share it.
	poolsEmptied *bool
}

// Start returns a ready cluster on loopback, with the keyspace "default". It ends with the test.
func Start(t testing.TB, o Options) *Cluster {
	t.Helper()
	return startOn(t, noderig.Loopback(t), o)
}

// Simulate is like Start, but uses a simulated network. Call it inside a testing/synctest bubble,
// with the bubble's t. The cluster's addresses look like those of loopback, but only Dial, DialTCP
// and HTTPClient reach them.
func Simulate(t testing.TB, o Options) *Cluster {
	t.Helper()
	o.Complete = true
	return startOn(t, noderig.Simulate(t, cmp.Or(o.RoundTrip/2, noderig.PeerDelay)), o)
}

func startOn(t testing.TB, on *noderig.Network, o Options) *Cluster {
	t.Helper()
	c := newCluster(t, on, o)
	c.bootstrap()
	if !o.NoKeyspaces {
		c.Create(etcd.DefaultKeyspace)
	}
	return c
}

// newCluster returns a cluster with a CA of its own, and starts no node.
func newCluster(t testing.TB, on *noderig.Network, o Options) *Cluster {
	t.Helper()
	c := &Cluster{t: t, options: o, etcdAddrs: map[flotilla.NodeID]string{}, poolsEmptied: new(bool)}
	c.rig = noderig.New(on, noderig.Options[*Node]{
		Nodes:      max(o.Nodes, 1),
		Start:      c.start,
		Kill:       c.kill,
		Validity:   o.Validity,
		HostNames:  []string{Domain, "*." + Domain},
		OneMachine: true,
	})
	c.CA = c.rig.CA
	if o.Replaces != nil {
		maps.Copy(c.etcdAddrs, o.Replaces.etcdAddrs)
	}
	return c
}

// Beside returns another ready cluster with the network and the CA of c, and creates no keyspace in
// it. A keyspace of c can follow the new cluster. The new cluster can also replace c after a
// disaster: o.Host can restore a node's directory before its first start.
func (c *Cluster) Beside(o Options) *Cluster {
	c.t.Helper()
	other := c.neighbour(o)
	other.CA = c.CA
	other.bootstrap()
	return other
}

// OtherSite is like Beside, but the new cluster has a CA of its own.
func (c *Cluster) OtherSite(o Options) *Cluster {
	c.t.Helper()
	other := c.neighbour(o)
	other.bootstrap()
	return other
}

// neighbour is newCluster on the network of c.
func (c *Cluster) neighbour(o Options) *Cluster {
	c.t.Helper()
	o.Complete = o.Complete || c.options.Complete
	other := newCluster(c.t, c.rig.Net, o)
	other.poolsEmptied = c.poolsEmptied
	return other
}

// StandbyCredentials returns a directory with a client certificate that allows another cluster to
// be the standby of c, that is, to keep copies of its keyspaces.
func (c *Cluster) StandbyCredentials() (dir string) {
	c.t.Helper()
	b, err := c.CA.IssueClientWithRights("test", pki.StandbyRights(), time.Hour)
	c.check(err)
	dir = c.t.TempDir()
	c.check(b.WriteDir(dir))
	return dir
}

// bootstrap starts the first nodes of a cluster, and waits until they are ready.
func (c *Cluster) bootstrap() {
	c.t.Helper()
	// Ranging over the map varies the order of the starts between runs.
	for id := range c.rig.Addrs {
		c.rig.Start(id)
	}
	for _, n := range c.rig.Nodes {
		c.awaitReady(n)
	}
}

func (c *Cluster) awaitReady(n *Node) {
	c.t.Helper()
	noderig.AwaitReady(c.t, n.Host, timeout)
	// Tasks of the node also wait for Ready, such as the one that records events. A simulated node
	// commits a command in no time, so the test could run ahead of those tasks. Wait until they
	// have all blocked.
	if c.rig.Net.IsSimulated() {
		synctest.Wait()
	}
}

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// start runs a node on its directory and its addresses, and does not wait until it is ready.
func (c *Cluster) start(id flotilla.NodeID) (*Node, error) {
	c.t.Helper()
	cfg := c.nodeConfig(id)
	ctx, cancel := context.WithTimeout(c.t.Context(), timeout)
	defer cancel()
	// The probe carries hooks for tests into the node. On a simulated network, the sockets that the
	// node opens as a client must be simulated too.
	p := probe.From(ctx)
	if c.rig.Net.IsSimulated() {
		p.ClientSocket = c.rig.Net.NewSocket
	}

	if c.options.NoKeyspaces {
		return startService(probe.With(ctx, p), cfg)
	}
	n, err := node.Start(probe.With(ctx, p), *cfg)
	if err != nil {
		return nil, err
	}
	return &Node{
		Host: n.Host, Keyspaces: n.Keyspaces, Server: n.Etcd(), Links: n.Links(),
		Addr: c.etcdAddrs[id], Dir: cfg.Host.Dir, HTTPAddr: n.HTTPAddr, kill: n.Kill,
	}, nil
}

// startService is the end of start for Options.NoKeyspaces.
func startService(ctx context.Context, cfg *node.Config) (*Node, error) {
	err := cfg.EtcdListener.Close()
	if cfg.HTTPListener != nil {
		err = errors.Join(err, cfg.HTTPListener.Close())
	}
	if err != nil {
		return nil, err
	}
	if cfg.Host.NewMachine == nil {
		cfg.Host.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return kv.New() }
	}
	service, err := server.Open(ctx, cfg.Host, cfg.Server)
	if err != nil {
		return nil, err
	}
	return &Node{Host: service.Host, Dir: cfg.Host.Dir, kill: service.Kill}, nil
}

// kill ends a node, and returns an error too if the node has caught a panic that is not expected.
func (c *Cluster) kill(n *Node) error {
	if err := n.kill(); err != nil || n.Keyspaces == nil {
		return err
	}
	if caught := n.Keyspaces.Guard().Records(); len(caught) > 0 && !c.options.Panics {
		return fmt.Errorf("%s: %v", caught[0].Fault.Work, caught[0].Fault.Unwrap())
	}
	return nil
}

// nodeConfig opens the listeners of a node, and returns its configuration as Options.Host and
// Options.Server have edited it.
func (c *Cluster) nodeConfig(id flotilla.NodeID) *node.Config {
	c.t.Helper()
	cfg := &node.Config{
		EtcdListener: c.listen(c.etcdAddrs[id]),
		Memory:       c.options.Memory,
		FreeSpace:    c.options.FreeSpace,
		Bare:         !c.options.Complete,
	}
	c.etcdAddrs[id] = cfg.EtcdListener.Addr().String()
	c.rig.CA = c.CA // the test may have replaced it
	cfg.Host = c.rig.Config(id, flotilla.Config{
		Groups:          1,
		FoundingWait:    -1,
		Heartbeat:       100 * time.Millisecond,
		ElectionTimeout: c.electionTimeout(),
		EtcdAddr:        c.URL(id),
	})
	if !c.rig.IsFounder(id) {
		cfg.Host.Join = c.runningPeers() // a dead address would delay the join
	}

	cfg.Etcd.Plain = !c.options.TLS
	cfg.DialSource = c.DialTCP
	if dial := c.options.DialSource; dial != nil {
		cfg.DialSource = func(ctx context.Context, addr string) (net.Conn, error) {
			return dial(ctx, id, addr)
		}
	}
	if cfg.Bare {
		// Bare means that Options.Complete is not set. Set the state machine of the groups that are
		// not keyspaces here, so that Options.Host can wrap NewMachine below.
		cfg.Host.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return kv.New() }
		cfg.Etcd.ElectionTimeout = time.Second
	} else if !c.rig.Net.IsSimulated() {
		cfg.HTTPListener = c.Listen()
		cfg.Server.LocalNames = true
	}

	if c.options.Host != nil {
		c.options.Host(&cfg.Host)
	}
	cfg.Etcd.Logger = cfg.Host.Logger
	if c.options.Server != nil {
		c.options.Server(&cfg.Etcd)
	}
	return cfg
}

// Running returns the nodes that are not killed, sorted.
func (c *Cluster) Running() []flotilla.NodeID { return c.rig.Running() }

func (c *Cluster) runningPeers() []string { return c.rig.AddrsOf(c.Running()...) }

// Join starts a node with the next id and an empty directory, and waits until it is ready. Its
// replicas arrive later.
func (c *Cluster) Join() flotilla.NodeID {
	c.t.Helper()
	id := c.rig.AddJoiner()
	c.rig.Start(id)
	c.awaitReady(c.Node(id))
	return id
}

// Node returns a node, or nil while it is killed.
func (c *Cluster) Node(id flotilla.NodeID) *Node { return c.rig.Nodes[id] }

// URL returns the URL at which a node serves etcd's API.
func (c *Cluster) URL(id flotilla.NodeID) string {
	if c.options.TLS {
		return "https://" + c.etcdAddrs[id]
	}
	return "http://" + c.etcdAddrs[id]
}

// Kill stops a node as a crash would. Unless it is restarted, it is permanently lost.
func (c *Cluster) Kill(id flotilla.NodeID) {
	c.t.Helper()
	c.rig.Kill(id)
}

// Restart starts a killed node. It does not wait until the node is ready.
func (c *Cluster) Restart(id flotilla.NodeID) {
	c.t.Helper()
	c.rig.Start(id)
}

// TryRestart is like Restart, but returns the error if the node refuses to start.
func (c *Cluster) TryRestart(id flotilla.NodeID) error {
	c.t.Helper()
	return c.rig.TryStart(id)
}

// atAnyNode calls try with each running node, in repeated rounds, until one call succeeds. It fails
// the test after the timeout.
func (c *Cluster) atAnyNode(try func(context.Context, *flotilla.Host) error) {
	c.t.Helper()
	c.check(poll.Every(10*time.Millisecond).For(timeout).Retry(c.t.Context(), func(ctx context.Context) error {
		err := errors.New("no node runs")
		for _, n := range c.rig.Nodes {
			err = try(ctx, n.Host)
			if err == nil {
				break
			}
		}
		return err
	}))
}

// Create creates a keyspace unless it exists, and returns its group. The name may have been used
// before, and its certificates stay valid.
func (c *Cluster) Create(name string) (id flotilla.GroupID) {
	c.t.Helper()
	c.atAnyNode(func(ctx context.Context, h *flotilla.Host) (err error) {
		var found bool
		id, found = h.View().Keyspace(name)
		if found {
			return nil
		}
		id, err = h.Admin().CreateKeyspace(ctx, name)
		if errors.Is(err, flotilla.ErrNameReserved) {
			// The next try succeeds then.
			return errors.Join(err, h.Admin().ReuseKeyspaceName(ctx, name, flotilla.ReuseOptions{KeepCertificates: true}))
		}
		return err
	})
	return id
}

// Leader waits until a running node leads the keyspace, and returns that node.
func (c *Cluster) Leader(keyspace string) (leader flotilla.NodeID) {
	c.t.Helper()
	c.atAnyNode(func(_ context.Context, h *flotilla.Host) error {
		id, found := h.View().Keyspace(keyspace)
		if r, _ := h.Replica(id); !found || r.Leader != h.NodeID() {
			return fmt.Errorf("keyspace %s has no leader", keyspace)
		}
		leader = h.NodeID()
		return nil
	})
	return leader
}

// ClientTLS returns the configuration of a client with a new certificate.
func (c *Cluster) ClientTLS(rights pki.Rights) *tls.Config {
	c.t.Helper()
	bundle, err := c.CA.IssueClientWithRights("test", rights, time.Hour)
	c.check(err)
	client, err := bundle.Credentials()
	c.check(err)
	conf := c.AnonymousTLS()
	conf.Certificates = []tls.Certificate{client.Certificate}
	return conf
}

// Dial returns a connection to a keyspace through a node, with all rights. The given options
// override the dial options that Dial sets.
func (c *Cluster) Dial(node flotilla.NodeID, keyspace string, options ...grpc.DialOption) *grpc.ClientConn {
	c.t.Helper()
	security := insecure.NewCredentials()
	if c.options.TLS {
		security = credentials.NewTLS(c.ClientTLS(pki.AllRights()))
	}
	conn, err := grpc.NewClient("passthrough:///"+c.etcdAddrs[node], append([]grpc.DialOption{
		grpc.WithTransportCredentials(security), grpc.WithAuthority(keyspace + "." + Domain), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)), grpc.WithContextDialer(c.DialTCP),
	}, options...)...)
	c.check(err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return conn
}
