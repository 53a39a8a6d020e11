// Package rig starts clusters of flotilla or etcd that serve etcd's API, and connects etcd's client
// to them. Tests and benchmarks can so run the same code against both. It builds on package
// testbed, which runs the nodes as processes, and gives them addresses, directories and
// certificates.
package rig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
)

// The types of the testbed that appear in this package's API.
type (
	Member   = testbed.Node
	Program  = testbed.Program
	Place    = testbed.Place
	Loopback = testbed.Loopback
)

// Timeout bounds every wait. Its only purpose is to end a run that hangs, so it is far above what a
// busy machine needs.
const Timeout = 2 * time.Minute

// Default is the keyspace that Start creates. A cluster of etcd has no keyspaces, and ignores
// the name.
const Default = "default"

// Options describe a cluster.
type Options struct {
	Server *Program // Flotilla or Etcd
	// Build, if not nil, is a variant of Server that the nodes run instead. Examples are
	// Crashpoints, a flotilla that can be made to crash at marked places, and DebianEtcd.
	Build *Program
	Nodes int
	// FastElections shortens elections, for tests that restart nodes.
	FastElections bool
	// TLS makes flotilla require certificates on its port for etcd's API. The caller must then make
	// its own connections, with a certificate. For a cluster of etcd, the caller must also pass
	// Flags that name the server's certificate.
	TLS bool
	// Secure sets up TLS completely, for flotilla or etcd, so the fields TLS and Flags are not
	// needed. The nodes get certificates, and Cluster.Connect uses one too. Clients and etcd's
	// peers then speak TLS, as flotilla's peers always do.
	Secure bool
	// PublicHealth makes the nodes of a Secure cluster answer health checks at Member.HTTP over TLS,
	// to callers without a certificate. Etcd then asks none of its clients for one.
	PublicHealth bool
	// Plaintext makes flotilla treat its clients as anonymous. Normally a client on loopback has
	// all rights. The keyspace Default is then opened to anonymous clients.
	Plaintext bool
	// Places says in which network each node runs. If it is empty, all run on loopback. In any
	// other network, flotilla needs Secure.
	Places []Place
	// Disks, if not empty, has for each node the directory below which it keeps its data.
	Disks []string
	// Zones has a letter for each node of flotilla, which names its zone, as in "aab". It may
	// be empty.
	Zones string
	// Reopen, if not empty, makes the nodes start from the data of an earlier cluster in the same
	// directory. It must hold that cluster's peer addresses, as its method Peers returned them.
	Reopen []string
	// Flags come last on every node's command line.
	Flags []string
}

// Cluster is a testbed.Cluster whose members are fixed.
type Cluster struct {
	*testbed.Cluster
	Options
	Members []*Member
}

// Start runs a cluster below dir, and waits until every node answers for the keyspace Default.
func Start(ctx context.Context, dir string, o Options) (*Cluster, error) {
	c := &Cluster{Options: o}
	cfg := testbed.Config{Dir: dir, EtcdClientTLS: o.TLS || o.Secure, EtcdPeerTLS: o.Secure}
	bin, err := cmp.Or(o.Build, o.Server).Path()
	if o.Server == Etcd {
		cfg.EtcdBin = bin
	}
	// The testbed runs flotilla's program to make certificates, so a Secure cluster of etcd needs
	// that program too.
	if err == nil && (o.Server == Flotilla || o.Secure) {
		cfg.Bin, err = Flotilla.Path()
	}
	if err == nil {
		c.Cluster, err = testbed.New(ctx, cfg)
	}
	if err != nil {
		return nil, err
	}

	if err := c.start(ctx, bin); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s in %s: %w", o.Server.Name, dir, err), c.Close())
	}
	return c, nil
}

// StartInTest is Start for a cluster that ends with the test. Its directory is a testbed.TempDir
// below parent.
func StartInTest(t testing.TB, parent string, o Options) *Cluster {
	t.Helper()
	c, err := Start(t.Context(), testbed.TempDir(t, parent, "flotilla-rig-"+o.Server.Name+"-"), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// start adds the members, runs the program bin for each, and waits until they serve.
func (c *Cluster) start(ctx context.Context, bin string) error {
	if err := c.addMembers(ctx, bin); err != nil {
		return err
	}
	if err := errors.Join(testbed.Map(c.Members, (*Member).Start)...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if c.Server == Flotilla {
		if err := c.prepareFlotilla(ctx); err != nil {
			return err
		}
	}
	if c.Plaintext {
		if _, err := c.Admin(ctx, "keyspace", "open", Default); err != nil {
			return err
		}
	}

	// With Options.TLS, only the caller knows how to connect, so skip the wait for the nodes to
	// answer. For flotilla, creating the keyspace has already waited for a leader.
	if c.TLS {
		return nil
	}
	return c.Wait(ctx)
}

// addMembers adds the members and sets their flags. It does not start them.
func (c *Cluster) addMembers(ctx context.Context, bin string) error {
	for i := range c.Nodes {
		cfg := testbed.NodeConfig{Bin: bin, Crashpoints: c.Build == Crashpoints}
		if len(c.Places) > 0 {
			cfg.Place = c.Places[i]
		}

		m, err := c.Add(ctx, cfg)
		if err != nil {
			return err
		}
		if len(c.Disks) > 0 {
			m.Data = filepath.Join(c.Disks[i], filepath.Base(c.Dir))
		}
		if len(c.Reopen) > 0 {
			m.Peer = c.Reopen[i]
		}
		if c.IsEtcd() {
			c.addEtcdFlags(m)
		} else {
			c.addFlotillaFlags(m)
		}
		m.AddFlags(c.Flags...)
		c.Members = append(c.Members, m)
	}
	return nil
}

// prepareFlotilla waits until the nodes of flotilla are ready. In a new cluster, it then creates
// the keyspace Default.
func (c *Cluster) prepareFlotilla(ctx context.Context) error {
	for _, m := range c.Members {
		if err := m.WaitReady(ctx); err != nil {
			return err
		}
	}
	if len(c.Reopen) > 0 {
		return nil
	}
	_, err := c.Admin(ctx, "keyspace", "create", Default)
	return err
}

func (c *Cluster) addEtcdFlags(m *Member) {
	m.AddFlags("--log-level", "error")
	if c.FastElections {
		m.AddFlags("--heartbeat-interval", "50", "--election-timeout", "400")
	}
	if !c.Secure {
		return
	}

	m.AddFlags("--enable-grpc-gateway=false")
	// If a TLS port of etcd also serves plain HTTP requests, etcd handles gRPC through net/http,
	// which is slower. So give HTTP a port of its own. Debian's etcd lacks the flag for that.
	switch {
	case c.PublicHealth:
		m.AddFlags("--listen-client-http-urls", "https://"+m.HTTP)
	case c.Build != DebianEtcd:
		m.AddFlags("--listen-client-http-urls", "http://"+m.HTTP)
	}

	// The member shows its certificate to clients and peers, and requires theirs. The flags for
	// peers are those for clients with the prefix "peer-".
	for _, side := range []string{"--", "--peer-"} {
		m.AddFlags(side+"cert-file", filepath.Join(m.TLSDir, "node.crt"),
			side+"key-file", filepath.Join(m.TLSDir, "node.key"))
		if side == "--peer-" || !c.PublicHealth {
			m.AddFlags(side+"client-cert-auth", side+"trusted-ca-file", filepath.Join(m.TLSDir, "ca.crt"))
		}
	}
}

func (c *Cluster) addFlotillaFlags(m *Member) {
	m.AddFlags("--groups", "1", "--debug", "--etcd-listen", m.Addr)
	if c.Zones != "" {
		// Node ids begin at 1.
		m.AddFlags("--zone", c.Zones[m.ID-1:m.ID])
	}
	if c.TLS || c.Secure {
		m.AddFlags("--etcd-tls")
	}
	if c.PublicHealth {
		m.AddFlags("--http-tls")
	}
	if c.Plaintext {
		m.AddFlags("--etcd-unsafe-plaintext")
	}
	if c.FastElections {
		m.AddFlags("--heartbeat", "50ms", "--election-timeout", "400ms")
	}
}

// Endpoints lists the addresses of etcd's API.
func (c *Cluster) Endpoints() []string {
	return testbed.Map(c.Members, func(m *Member) string { return m.Addr })
}

// Admin runs a command of flotilla against the cluster and returns what it printed.
func (c *Cluster) Admin(ctx context.Context, args ...string) (string, error) {
	return c.Run(ctx, c.ClientArgs(c.Peers(), Timeout, args...)...)
}

// Rejoin kills a node of flotilla and starts it with an empty directory, as after the loss of its
// disk. It does not wait for the node to be ready.
func (c *Cluster) Rejoin(m *Member) error {
	if err := errors.Join(m.Kill(), m.Wipe()); err != nil {
		return err
	}
	return m.Start()
}

// Metric returns the sum of a metric over the nodes. A node that lacks it is an error.
func (c *Cluster) Metric(ctx context.Context, name string) (sum float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	for _, m := range c.Members {
		value, err := m.Metric(ctx, name)
		if err != nil {
			return 0, err
		}
		sum += value
	}
	return sum, nil
}
