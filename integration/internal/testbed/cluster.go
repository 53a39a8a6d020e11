package testbed

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Domain is the suffix that follows a keyspace's name in a TLS server name, as in shop.etcd.test.
// Clients send such names in the handshake, and never look them up in DNS.
const Domain = ".etcd.test"

// Config describes a cluster.
type Config struct {
	// Dir is the directory for all files of the cluster. If LogDir or CertDir is set, the logs or
	// the certificates go there instead. Clusters with the same CertDir share their CA and
	// certificates.
	Dir, LogDir, CertDir string
	// Bin is the path of the flotilla program, which runs the commands and makes the certificates.
	// It may be empty for a cluster of etcd, which then has no certificates.
	Bin string
	// EtcdBin, if set, is the path of the etcd program that the nodes run. Otherwise they run Bin.
	EtcdBin string
	// EtcdClientTLS and EtcdPeerTLS give etcd's URLs the scheme https. The nodes' flags must then
	// name their certificates.
	EtcdClientTLS, EtcdPeerTLS bool
	// PublicHTTP makes each flotilla node serve HTTP at the address of its Place, the network in
	// which it runs, and require Cluster.Token. Otherwise a node serves HTTP at the loopback
	// address of its Place.
	PublicHTTP bool
	// HTTPTimeout is the time limit of Node.Request. 0 means no limit.
	HTTPTimeout time.Duration
}

// Cluster is a set of flotilla or etcd nodes that a test runs as processes. New makes the CA, and
// Add prepares each node, which the test then starts. The founders are the nodes that form the
// cluster at its first start, with --initial-cluster. They are added with the Origin Found.
//
// The methods are safe for concurrent use, but only one goroutine may add a node at a time.
type Cluster struct {
	Config
	// Token is the bearer token of the HTTP ports. It is set only with PublicHTTP.
	Token string

	mu struct {
		sync.Mutex
		members  []*Node
		founders []*Node // the initial nodes, including those that have left or were wiped
		lastID   int
		ports    []io.Closer
	}
}

// New makes a cluster without nodes, with its CA and the administrator's certificate.
func New(ctx context.Context, cfg Config) (*Cluster, error) {
	cfg.LogDir, cfg.CertDir = cmp.Or(cfg.LogDir, cfg.Dir), cmp.Or(cfg.CertDir, cfg.Dir)
	c := &Cluster{Config: cfg}
	if err := os.MkdirAll(c.LogDir, 0o755); err != nil {
		return nil, err
	}
	if c.PublicHTTP && !c.IsEtcd() {
		c.Token = rand.Text()
		if err := os.WriteFile(c.Path("token"), []byte(c.Token), 0o600); err != nil {
			return nil, err
		}
	}
	if err := c.createCA(); err != nil {
		return nil, err
	}
	return c, c.issueAdmin(ctx)
}

// IsEtcd reports whether the nodes run etcd instead of flotilla.
func (c *Cluster) IsEtcd() bool { return c.EtcdBin != "" }

// Path returns the path of a file in the cluster's directory.
func (c *Cluster) Path(name string) string { return filepath.Join(c.Dir, name) }

func (c *Cluster) caDir() string             { return filepath.Join(c.CertDir, "ca") }
func (c *Cluster) tlsDir(name string) string { return filepath.Join(c.CertDir, "tls-"+name) }

// AdminCertificate returns the directory of a client certificate that may do everything.
func (c *Cluster) AdminCertificate() string { return c.tlsDir("admin") }

// Certificate runs `flotilla cert client` with flags, and returns the certificate's directory.
func (c *Cluster) Certificate(ctx context.Context, name string, flags ...string) (string, error) {
	_, err := c.Run(ctx, append([]string{"cert", "client", "--ca", c.caDir(), "--out", c.tlsDir(name)}, flags...)...)
	return c.tlsDir(name), err
}

// NextID returns the id that the next call of Add will give to its node. Ids begin at 1, and none
// is used twice.
func (c *Cluster) NextID() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.lastID + 1
}

// Add prepares the ports and the certificate of one more node, and does not start it.
func (c *Cluster) Add(ctx context.Context, cfg NodeConfig) (*Node, error) {
	cfg.Place = cmp.Or[Place](cfg.Place, Loopback{})
	n := &Node{ID: c.NextID(), cluster: c, config: cfg}
	id := strconv.Itoa(n.ID)
	n.Data, n.TLSDir, n.mu.origin = c.Path("node-"+id), c.tlsDir(id), cfg.Origin
	if cfg.Disk != nil {
		n.Data = filepath.Join(cfg.Disk.Dir(), "data")
	}
	if err := n.reserveAddresses(); err != nil {
		return nil, err
	}

	if err := c.issueNode(ctx, n); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()

	c.mu.lastID = n.ID
	c.mu.members = append(c.mu.members, n)
	if cfg.Origin == Found {
		c.mu.founders = append(c.mu.founders, n)
	}
	return n, nil
}

// Members returns the nodes in the order of their ids, whether they run or not.
func (c *Cluster) Members() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.members)
}

// Peers lists the addresses at which the members reach each other. Flotilla's own client uses
// them too.
func (c *Cluster) Peers() []string {
	return Map(c.Members(), func(n *Node) string { return n.Peer })
}

// Map returns what f returns for each of the nodes.
func Map[N, T any](nodes []N, f func(N) T) (list []T) {
	for _, n := range nodes {
		list = append(list, f(n))
	}
	return list
}

// Run runs the flotilla program with args, and returns its standard output. Pass the error to
// ExitCode to get the program's exit code.
func (c *Cluster) Run(ctx context.Context, args ...string) (string, error) {
	return Output(Command(ctx, c.Bin, args...))
}

// ClientArgs returns the arguments args of a client command, followed by the flags that send it to
// peers with the administrator's certificate. peers are values of Node.Peer.
func (c *Cluster) ClientArgs(peers []string, timeout time.Duration, args ...string) []string {
	return slices.Concat(args, []string{
		"--endpoints", strings.Join(peers, ","), "--tls-dir", c.AdminCertificate(), "--timeout", timeout.String(),
	})
}

// Restore runs `flotilla cluster restore` for the first founder. That node then starts from the
// restored directory, and the other founders join it.
func (c *Cluster) Restore(ctx context.Context, archive string) error {
	founders := c.founders()
	for _, n := range founders {
		n.SetOrigin(Join)
	}
	first := founders[0]
	first.SetOrigin(Restored)
	args := []string{"cluster", "restore", "--from", archive, "--advertise", first.advertised()}
	_, err := c.Run(ctx, slices.Concat(args, first.identityArgs())...)
	return err
}

// Retire kills the node as Node.Kill does, releases its disk, and drops it from Members. The other
// nodes are not notified.
func (c *Cluster) Retire(n *Node) error {
	c.mu.Lock()
	c.mu.members = slices.DeleteFunc(c.mu.members, func(m *Node) bool { return m == n })
	c.mu.Unlock()
	err := n.Kill()
	if n.config.Disk != nil {
		err = errors.Join(err, n.config.Disk.Close())
	}
	return err
}

// Close retires all members and releases their ports. The directory stays.
func (c *Cluster) Close() error {
	errs := Map(c.Members(), c.Retire)
	c.mu.Lock()
	defer c.mu.Unlock()
	errs = append(errs, Map(c.mu.ports, io.Closer.Close)...)
	c.mu.ports = nil
	return errors.Join(errs...)
}
