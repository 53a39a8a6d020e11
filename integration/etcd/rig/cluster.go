// Package rig runs clusters of flotilla and of etcd as processes on this machine, and connects etcd's client to them.
package rig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"flotilla/integration"
	"flotilla/internal/testutil/crashpoint"
)

// Timeout bounds every wait. It only ends a run that hangs, so it is far above what a busy machine needs.
const Timeout = 2 * time.Minute

// Default is the keyspace that Start creates. Etcd answers to every name.
const Default = "default"

// Options describe a cluster.
type Options struct {
	Server *Program // Flotilla or Etcd
	// Build is another build of Server for the nodes, such as Crashpoints or DebianEtcd. It may be nil.
	Build *Program
	Nodes int
	// Brisk shortens elections, for tests that restart nodes.
	Brisk bool
	// TLS makes flotilla ask etcd's clients for certificates. Etcd then needs Flags that name its certificate.
	TLS bool
	// Secure gives either system certificates, which Cluster.Connect uses. Clients and etcd's peers then speak TLS, as flotilla's
	// peers always do. It needs neither TLS nor Flags.
	Secure bool
	// Plaintext makes flotilla treat its clients as strangers, although they are on loopback. The keyspace Default is then opened.
	Plaintext bool
	// Places has one for each node, or is empty for loopback. Off loopback, flotilla needs Secure.
	Places []Place
	// Zones has a letter for each node of flotilla, which names its zone. It may be empty.
	Zones string
	// Flags come last on every node's command line.
	Flags []string
}

// Cluster is a set of server processes with their data and logs below one directory.
type Cluster struct {
	Options
	Dir     string
	Members []*Member
	ports   []io.Closer
}

// Member is one node of a cluster. Its methods are for one goroutine.
type Member struct {
	ID   string
	Addr string // of etcd's API
	Peer string
	HTTP string // of metrics and profiles
	Data string

	server *Program
	place  Place
	args   []string
	proc   *integration.Process // nil while the node is down
}

// Start runs a cluster below dir, and waits until every node answers for the keyspace Default.
func Start(ctx context.Context, dir string, o Options) (*Cluster, error) {
	c := &Cluster{Options: o, Dir: dir}
	if err := c.start(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("start %s in %s: %w", o.Server.Name, dir, err), c.Close())
	}
	return c, nil
}

func (c *Cluster) start(ctx context.Context) error {
	prepare, peerNetwork := c.prepareFlotilla, "udp"
	if c.Server == Etcd {
		prepare, peerNetwork = c.prepareEtcd, "tcp"
	}
	for i := range c.Nodes {
		id := strconv.Itoa(i + 1)
		m := &Member{ID: id, Data: c.path("node-" + id), server: cmp.Or(c.Build, c.Server), place: Loopback{}}
		if err := errors.Join(c.reserve(&m.Addr, "tcp"), c.reserve(&m.Peer, peerNetwork), c.reserve(&m.HTTP, "tcp")); err != nil {
			return err
		}
		if len(c.Places) > 0 {
			m.moveTo(c.Places[i])
		}
		c.Members = append(c.Members, m)
	}
	if c.Server == Flotilla || c.Secure {
		if err := c.issueCertificates(ctx); err != nil {
			return err
		}
	}
	prepare()
	for _, m := range c.Members {
		m.args = append(m.args, c.Flags...)
		if err := m.Start(); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if c.Server == Flotilla {
		for _, m := range c.Members {
			if err := m.WaitReady(ctx); err != nil {
				return err
			}
		}
		if _, err := c.Admin(ctx, "keyspace", "create", Default); err != nil {
			return err
		}
	}
	if c.Plaintext {
		if _, err := c.Admin(ctx, "keyspace", "open", Default); err != nil {
			return err
		}
	}
	if c.TLS { // the creation has waited for a leader, and only the caller knows how to reach an etcd with TLS
		return nil
	}
	return c.Wait(ctx)
}

func (c *Cluster) reserve(addr *string, network string) (err error) {
	var held io.Closer
	if *addr, held, err = integration.ReservePort(network); err == nil {
		c.ports = append(c.ports, held)
	}
	return err
}

func (c *Cluster) path(name string) string { return filepath.Join(c.Dir, name) }

func (c *Cluster) each(f func(*Member) string) (list []string) {
	for _, m := range c.Members {
		list = append(list, f(m))
	}
	return list
}

// Endpoints lists the addresses of etcd's API.
func (c *Cluster) Endpoints() []string { return c.each(func(m *Member) string { return m.Addr }) }

// Peers lists the addresses at which the nodes reach each other. Flotilla's own client uses them too.
func (c *Cluster) Peers() []string { return c.each(func(m *Member) string { return m.Peer }) }

func (c *Cluster) prepareEtcd() {
	scheme, peerScheme := "http://", "http://"
	if c.TLS || c.Secure {
		scheme = "https://"
	}
	if c.Secure {
		peerScheme = "https://"
	}
	initial := c.each(func(m *Member) string { return m.ID + "=" + peerScheme + m.Peer })
	for _, m := range c.Members {
		m.args = []string{
			"--name", m.ID, "--data-dir", m.Data, "--log-level", "error", "--enable-pprof",
			"--listen-client-urls", scheme + m.Addr, "--advertise-client-urls", scheme + m.Addr,
			"--listen-peer-urls", peerScheme + m.Peer, "--initial-advertise-peer-urls", peerScheme + m.Peer,
			"--initial-cluster", strings.Join(initial, ","),
		}
		if c.Secure {
			m.args = append(m.args, c.secureEtcdFlags(m)...)
		} else {
			m.HTTP = m.Addr
		}
		if c.Brisk {
			m.args = append(m.args, "--heartbeat-interval", "50", "--election-timeout", "400")
		}
	}
}

func (c *Cluster) prepareFlotilla() {
	initial := c.each(func(m *Member) string { return m.ID + "=" + m.Peer })
	for i, m := range c.Members {
		m.args = []string{
			"serve", "--node-id", m.ID, "--data", m.Data, "--tls-dir", c.certificateOf(m), "--groups", "1", "--debug",
			"--listen", m.Peer, "--http", m.HTTP, "--etcd-listen", m.Addr, "--initial-cluster", strings.Join(initial, ","),
		}
		if c.Zones != "" {
			m.args = append(m.args, "--zone", c.Zones[i:i+1])
		}
		if c.TLS || c.Secure {
			m.args = append(m.args, "--etcd-tls")
		}
		if c.Plaintext {
			m.args = append(m.args, "--etcd-unsafe-plaintext")
		}
		if c.Brisk {
			m.args = append(m.args, "--heartbeat", "50ms", "--election-timeout", "400ms")
		}
	}
}

// Certificate runs `flotilla cert client` with flags, and returns the certificate's directory.
func (c *Cluster) Certificate(ctx context.Context, name string, flags ...string) (string, error) {
	dir := c.path("tls-" + name)
	_, err := Flotilla.Run(ctx, append([]string{"cert", "client", "--ca", c.path("ca"), "--out", dir}, flags...)...)
	return dir, err
}

// AdminCertificate is the directory of a client certificate that may do everything.
func (c *Cluster) AdminCertificate() string { return c.path("tls-admin") }

// Admin runs a command of flotilla against the cluster and returns what it printed.
func (c *Cluster) Admin(ctx context.Context, args ...string) (string, error) {
	return Flotilla.Run(ctx, append(args, "--endpoints", strings.Join(c.Peers(), ","), "--tls-dir", c.AdminCertificate(), "--timeout", Timeout.String())...)
}

// Close kills the nodes. The directory stays.
func (c *Cluster) Close() error {
	var errs []error
	for _, m := range c.Members {
		errs = append(errs, m.Kill())
	}
	for _, held := range c.ports {
		errs = append(errs, held.Close())
	}
	c.ports = nil
	return errors.Join(errs...)
}

// Log is the file with the node's standard error.
func (m *Member) Log() string { return m.Data + ".log" }

// Pid returns the id of the running node's process.
func (m *Member) Pid() int { return m.proc.Pid() }

// Start runs the node and returns at once.
func (m *Member) Start() error {
	bin, err := m.server.Path()
	if err != nil {
		return err
	}
	var env []string
	if m.server == Crashpoints {
		env = []string{crashpoint.FileVariable + "=" + m.crashFile()}
	}
	return m.place.Do(func() (err error) {
		m.proc, err = integration.StartProcess(bin, m.Log(), env, m.args...)
		return err
	})
}

// Running reports whether the node was started, and neither Kill nor Stop has been called since.
func (m *Member) Running() bool { return m.proc != nil }

// Signal sends a signal to the running node.
func (m *Member) Signal(sig syscall.Signal) error { return m.proc.Signal(sig) }

// CrashAt makes a running node of the build Crashpoints crash when it reaches the point. A restart forgets the point.
func (m *Member) CrashAt(point crashpoint.Point) error {
	if err := os.WriteFile(m.crashFile(), []byte(point), 0o600); err != nil {
		return err
	}
	return m.Signal(syscall.SIGUSR1)
}

func (m *Member) crashFile() string { return m.Data + ".crash" }

// WaitReady blocks until a node of flotilla has printed its ready line.
func (m *Member) WaitReady(ctx context.Context) error { return m.proc.WaitReady(ctx) }

// AddFlags adds to the command line of the node's later starts.
func (m *Member) AddFlags(flags ...string) { m.args = append(m.args, flags...) }

// Rejoin kills a node of flotilla and starts it with an empty directory, as after the loss of its disk. It returns at once.
func (c *Cluster) Rejoin(m *Member) error {
	if err := m.Kill(); err != nil {
		return err
	}
	if err := os.RemoveAll(m.Data); err != nil {
		return err
	}
	if i := slices.Index(m.args, "--initial-cluster"); i >= 0 {
		others := slices.DeleteFunc(c.Peers(), func(peer string) bool { return peer == m.Peer })
		m.args[i], m.args[i+1] = "--join", strings.Join(others, ",")
	}
	return m.Start()
}

// Kill is kill -9. If the node had ended by itself, that is an error.
func (m *Member) Kill() error {
	proc := m.proc
	if proc == nil {
		return nil
	}
	m.proc = nil
	if err := proc.Kill(); err != nil {
		return err
	}
	code, err := proc.Exit(context.Background())
	if code >= 0 {
		return fmt.Errorf("%s %s had ended with code %d: see %s", m.server.Name, m.ID, code, m.Log())
	}
	return err
}

// Stop is SIGTERM, and waits for the node's end.
func (m *Member) Stop(ctx context.Context) error {
	code, err := m.proc.Stop(ctx)
	if err != nil {
		return err
	}
	if m.proc = nil; code > 0 {
		return fmt.Errorf("node %s stopped with code %d: see %s", m.ID, code, m.Log())
	}
	return nil
}
