// Package rig puts clusters of flotilla or etcd on a testbed so that they serve etcd's API, and
// connects etcd's client to them. Package testbed runs the nodes as processes, and gives them
// addresses, directories and certificates.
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

// Timeout bounds every wait. It only ends a run that hangs, so it is far above what a busy
// machine needs.
const Timeout = 2 * time.Minute

// Default is the keyspace that Start creates. Etcd answers to every name.
const Default = "default"

// Options describe a cluster.
type Options struct {
	Server *Program // Flotilla or Etcd
	// Build is another build of Server for the nodes, such as Crashpoints or DebianEtcd. It may
	// be nil.
	Build *Program
	Nodes int
	// FastElections shortens elections, for tests that restart nodes.
	FastElections bool
	// TLS makes flotilla ask etcd's clients for certificates, and leaves it to the caller to
	// connect with one. Etcd then needs Flags that name its certificate.
	TLS bool
	// Secure sets up TLS completely, for flotilla or etcd, so it needs neither TLS nor Flags. The
	// nodes get certificates, and Cluster.Connect uses one too. Clients and etcd's peers then speak
	// TLS, as flotilla's peers always do.
	Secure bool
	// Plaintext makes flotilla treat its clients as anonymous, although they are on loopback. The
	// keyspace Default is then opened to anonymous clients.
	Plaintext bool
	// Places has the place in the network of each node, or is empty for loopback. Off loopback,
	// flotilla needs Secure.
	Places []Place
	// Zones has a letter for each node of flotilla, which names its zone. It may be empty.
	Zones string
	// Reopen makes the nodes start from the data of an earlier cluster in the same directory. It
	// has what Peers returned for that cluster, or is empty.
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
	// The testbed makes certificates only if it has flotilla's program, so a Secure etcd needs
	// it too.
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

func (c *Cluster) start(ctx context.Context, bin string) error {
	for i := range c.Nodes {
		cfg := testbed.NodeConfig{Bin: bin, Crashpoints: c.Build == Crashpoints}
		if len(c.Places) > 0 {
			cfg.Place = c.Places[i]
		}

		m, err := c.Add(ctx, cfg)
		if err != nil {
			return err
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

	if err := errors.Join(testbed.Map(c.Members, (*Member).Start)...); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if c.Server == Flotilla {
		for _, m := range c.Members {
			if err := m.WaitReady(ctx); err != nil {
				return err
			}
		}
	}
	if c.Server == Flotilla && len(c.Reopen) == 0 {
		if _, err := c.Admin(ctx, "keyspace", "create", Default); err != nil {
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

func (c *Cluster) addEtcdFlags(m *Member) {
	m.AddFlags("--log-level", "error")
	if c.FastElections {
		m.AddFlags("--heartbeat-interval", "50", "--election-timeout", "400")
	}
	if !c.Secure {
		return
	}

	m.AddFlags("--enable-grpc-gateway=false")
	// With TLS, a port of etcd that also serves HTTP takes gRPC through net/http, which is slower.
	// So give HTTP a port of its own. Debian's etcd lacks the flag for that.
	if c.Build != DebianEtcd {
		m.AddFlags("--listen-client-http-urls", "http://"+m.HTTP)
	}

	// The member shows its certificate to clients and peers, and asks for theirs.
	for _, side := range []string{"--", "--peer-"} {
		m.AddFlags(side+"client-cert-auth", side+"trusted-ca-file", filepath.Join(m.TLSDir, "ca.crt"),
			side+"cert-file", filepath.Join(m.TLSDir, "node.crt"), side+"key-file", filepath.Join(m.TLSDir, "node.key"))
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
