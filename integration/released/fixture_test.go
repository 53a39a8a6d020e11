package released_test

import (
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/integration/released"
	"flotilla/internal/host/probe"
	"flotilla/internal/node"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// patience bounds each wait, in simulated time.
const patience = 2 * time.Minute

var must = testenv.Must

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}

// unpack makes a fixture the working directory of the test.
func unpack(t *testing.T, name string) (e released.Expected) {
	dir := t.TempDir()
	must(t, released.Unpack(filepath.Join("testdata", name+".tar.zst"), dir))
	t.Chdir(dir)
	content, err := os.ReadFile(released.ExpectedFile)
	must(t, err)
	must(t, json.Unmarshal(content, &e))
	return e
}

// world is a simulated network, in which the nodes have the addresses that they had when the
// fixture was recorded. Their directories and certificates are the fixture's too.
type world struct {
	*testing.T
	released.Expected
	network *noderig.Network
}

// simulate runs a subtest on a simulated clock, which starts a minute after the fixture's nodes
// were killed. So no certificate, lease or backup ever expires.
func simulate(t *testing.T, name string, e released.Expected, f func(*world)) {
	t.Run(name, func(t *testing.T) {
		testenv.EmptyPools()
		defer testenv.EmptyPools()
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(e.Ended.Add(time.Minute)))
			f(&world{T: t, Expected: e, network: noderig.Simulate(t, noderig.PeerDelay)})
		})
	})
}

func (w *world) ctx() context.Context { return testenv.Context(w.T, patience) }

// eventually repeats try until it succeeds.
func (w *world) eventually(try func() error) {
	w.Helper()
	poll.Every(time.Second).For(patience).Must(w, try)
}

// hostConfig returns the configuration of node id on the directory dir.
func (w *world) hostConfig(id int, dir string) flotilla.Config {
	warnings := slog.NewTextHandler(w.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})
	return flotilla.Config{
		Dir:               dir,
		Listen:            w.Peers[id-1],
		Conn:              w.network.ListenUDP(w.Peers[id-1]),
		SnapshotThreshold: 64 << 10,
		Heartbeat:         500 * time.Millisecond, // Heartbeats cost CPU time.
		ElectionTimeout:   2 * time.Second,
		Logger:            slog.New(alarms{warnings, w.T}),
	}
}

// alarms fails the test if a node logs an error. A node's peers repair what it cannot read, so no
// answer to a client would show that.
type alarms struct {
	slog.Handler
	t *testing.T
}

var damage = regexp.MustCompile(`quarantined|damaged|is not used|set aside`)

func (a alarms) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelError || damage.MatchString(r.Message) {
		a.t.Errorf("a node has logged: %s", r.Message)
	}
	return a.Handler.Handle(ctx, r)
}

func (a alarms) WithAttrs(attrs []slog.Attr) slog.Handler {
	return alarms{a.Handler.WithAttrs(attrs), a.t}
}

func (a alarms) WithGroup(name string) slog.Handler { return alarms{a.Handler.WithGroup(name), a.t} }

func (w *world) awaitReady(h *flotilla.Host) {
	w.Helper()
	noderig.AwaitReady(w, h, patience)
}

// member is a node as `flotilla serve` runs it.
type member struct {
	*node.Node
	port released.Port
	peer string
	// kill may be called more than once.
	kill func()
}

// start runs node id on the directory dir, with the certificate of that name.
func (w *world) start(id int, dir, certificate string, options ...func(*node.Config)) *member {
	w.Helper()
	listener, err := w.network.ListenTCP("")
	must(w.T, err)
	cfg := node.Config{Host: w.hostConfig(id, dir), EtcdListener: listener}
	cfg.Host.TLSDir = released.CertDir(certificate)
	for _, change := range options {
		change(&cfg)
	}
	ctx := w.ctx()
	p := probe.From(ctx)
	p.ClientSocket = w.network.NewSocket
	n, err := node.Start(probe.With(ctx, p), cfg)
	must(w.T, err)

	m := &member{Node: n, port: released.Port{Addr: listener.Addr().String(), Dial: w.network.DialTCP}, peer: w.Peers[id-1]}
	m.kill = sync.OnceFunc(func() { testenv.NoError(w.T, n.Kill()) })
	w.Cleanup(m.kill)
	return m
}

// dial returns a client of the native protocol, with the administrator's certificate.
func (w *world) dial(m *member) *client.Client {
	w.Helper()
	source, err := pki.OpenClient(released.CertDir(m.port.Site+released.Admin), m.Host.View().Identity.ClusterName)
	must(w.T, err)
	c, err := client.Dial(w.ctx(), client.Config{
		Endpoints: []string{m.peer},
		TLS:       source.DialNode(protocol.ALPN, wire.NoNode),
		Conn:      w.network.NewSocket(),
	})
	must(w.T, err)
	w.Cleanup(func() { _ = c.Close() })
	return c
}
