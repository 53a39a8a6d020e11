package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/snapshotstream"
)

// counter adds up what it is given; its query returns the sum. Adding is not idempotent, so a
// command lost or applied twice shows.
type counter struct{ sum uint64 }

func (c *counter) Apply(batch []flotilla.Command) ([][]byte, error) {
	results := make([][]byte, len(batch))
	for i, cmd := range batch {
		n, err := strconv.ParseUint(string(cmd.Data), 10, 64)
		if err != nil {
			return nil, err
		}
		c.sum += n
		results[i] = binary.BigEndian.AppendUint64(nil, c.sum)
	}
	return results, nil
}

func (c *counter) Query([]byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, c.sum), nil
}

// testCluster is a set of nodes on loopback sockets with data below one directory.
type testCluster struct {
	t     *testing.T
	dir   string
	ca    *pki.Authority
	addrs map[flotilla.NodeID]string
	conns map[flotilla.NodeID]net.PacketConn
	hosts map[flotilla.NodeID]*flotilla.Host
	// probes reach into the nodes that were opened with the context of probing.
	probes map[flotilla.NodeID]*probe.Node
	// sim is nil on real sockets.
	sim  *quictest.Network
	logs bool
	// others counts the clusters that another has made.
	others int
	// change edits a node's Config before it is opened.
	change func(*flotilla.Config)
}

func newCluster(t *testing.T, n int) *testCluster {
	t.Helper()
	ca, err := pki.CreateCA("test")
	check(t, err)
	c := &testCluster{
		t:      t,
		dir:    t.TempDir(),
		ca:     ca,
		addrs:  map[flotilla.NodeID]string{},
		conns:  map[flotilla.NodeID]net.PacketConn{},
		hosts:  map[flotilla.NodeID]*flotilla.Host{},
		probes: map[flotilla.NodeID]*probe.Node{},
	}
	for id := flotilla.NodeID(1); id <= flotilla.NodeID(n); id++ {
		conn := quictest.Loopback(t)
		c.conns[id], c.addrs[id] = conn, conn.LocalAddr().String()
	}
	t.Cleanup(c.closeAll)
	return c
}

// simulated runs f in a bubble of fake time, with n nodes on a simulated network.
func simulated(t *testing.T, n int, f func(t *testing.T, c *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 0)
		c.sim = quictest.NewNetwork(time.Millisecond)
		t.Cleanup(c.sim.Close) // after the clusters that another makes
		defer c.closeAll()
		for id := flotilla.NodeID(1); id <= flotilla.NodeID(n); id++ {
			c.addrs[id] = fmt.Sprintf("127.0.10.%d:7400", id)
		}
		f(t, c)
	})
}

// another returns a separate cluster of n nodes on the same network.
func (c *testCluster) another(n int) *testCluster {
	c.t.Helper()
	if c.sim == nil {
		return newCluster(c.t, n)
	}
	b := newCluster(c.t, 0)
	b.sim = c.sim
	c.others++
	for id := flotilla.NodeID(1); id <= flotilla.NodeID(n); id++ {
		b.addrs[id] = fmt.Sprintf("127.%d.10.%d:7400", c.others, id)
	}
	return b
}

var check = testenv.Must

func (c *testCluster) source(id flotilla.NodeID) *pki.Source {
	c.t.Helper()
	bundle, err := c.ca.IssueNode("test", id, []string{"127.0.0.1"}, time.Hour)
	check(c.t, err)
	credentials, err := bundle.Credentials()
	check(c.t, err)
	return pki.NewSource(credentials)
}

func (c *testCluster) dirOf(id flotilla.NodeID) string {
	return filepath.Join(c.dir, fmt.Sprintf("node-%d", id))
}

// config is what node id is opened with.
func (c *testCluster) config(id flotilla.NodeID) flotilla.Config {
	cfg := flotilla.Config{
		Dir: c.dirOf(id), NodeID: id, Cluster: "test", Listen: c.addrs[id],
		InitialCluster: c.addrs, Groups: 2, TLS: c.source(id),
		Heartbeat: 50 * time.Millisecond, ElectionTimeout: 500 * time.Millisecond,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
	}
	if conn := c.conns[id]; conn != nil { // the first time, the socket that reserved the port
		cfg.Conn = conn
		delete(c.conns, id)
	}
	if c.sim != nil {
		cfg.Conn = c.sim.Listen(c.t, c.addrs[id])
	}
	if c.logs {
		cfg.Logger = slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{
			Level: slog.LevelDebug,
		})).With("node", id)
	}

	if c.change != nil {
		c.change(&cfg)
	}
	return cfg
}

// probing returns a context with which Open fills in the probe of node id.
func (c *testCluster) probing(id flotilla.NodeID) context.Context {
	if c.probes[id] == nil {
		c.probes[id] = &probe.Node{}
	}
	return probe.With(c.t.Context(), c.probes[id])
}

func (c *testCluster) open(id flotilla.NodeID) *flotilla.Host {
	c.t.Helper()
	h, err := flotilla.Open(c.probing(id), c.config(id))
	check(c.t, err)
	c.hosts[id] = h
	return h
}

func (c *testCluster) openAll() {
	c.t.Helper()
	for id := range c.addrs {
		c.open(id)
	}
	for id := range c.addrs {
		c.awaitReady(id)
	}
	// Ready covers group 0 alone, and a split vote may delay a data group. Some tests break groups
	// on purpose, so the wait may run out.
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	electing := func(g flotilla.GroupStatus) bool { return g.Err == nil && g.Leader == 0 }
	for _, h := range c.hosts {
		for ctx.Err() == nil && slices.ContainsFunc(h.Replicas(), electing) {
			backOff(ctx)
		}
	}
}

// awaitReady waits until node id is ready.
func (c *testCluster) awaitReady(id flotilla.NodeID) {
	c.t.Helper()
	h := c.hosts[id]
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	if err := h.WaitReady(ctx); err != nil {
		c.t.Fatalf("node %d: %v: %+v", id, err, h.Status())
	}
}

func (c *testCluster) close(id flotilla.NodeID) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	check(c.t, c.hosts[id].Close(ctx))
	delete(c.hosts, id)
}

func (c *testCluster) closeAll() {
	for id := range c.hosts {
		c.close(id)
	}
	for _, conn := range c.conns {
		_ = conn.Close()
	}
}

// add proposes n to a group until it is known to be applied; an unknown outcome fails the test.
func add(t testing.TB, h *flotilla.Host, group flotilla.GroupID, n uint64) uint64 {
	t.Helper()
	r, err := propose(h, group, strconv.FormatUint(n, 10))
	if err != nil {
		t.Fatalf("add to group %d: %v", group, err)
	}
	return binary.BigEndian.Uint64(r.Value)
}

// propose has a command applied. It retries after each definite refusal, since elections and epoch
// changes are transient. The error is CodeUnknownOutcome, or the last refusal.
func propose(h *flotilla.Host, group flotilla.GroupID, command string) (flotilla.Result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for {
		r, err := h.Group(group).Propose(ctx, []byte(command))
		if err == nil || flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome || ctx.Err() != nil {
			return r, err
		}
		backOff(ctx)
	}
}

// backOff sleeps briefly between tries.
func backOff(ctx context.Context) {
	timer := time.NewTimer(5 * time.Millisecond)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// sum reads a group's counter linearizably.
func sum(t testing.TB, h *flotilla.Host, group flotilla.GroupID) uint64 {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for {
		answer, err := h.Group(group).Query(ctx, nil)
		if err == nil {
			return binary.BigEndian.Uint64(answer)
		}
		if ctx.Err() != nil {
			t.Fatalf("read group %d: %v", group, err)
		}
		backOff(ctx)
	}
}

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	// Under the race detector these tests mostly compute, so overlapping ones miss their deadlines.
	if !testenv.Race() {
		testenv.Overlap(8)
	}
	m.Run()
}

// durableCounter is a counter that supports snapshots.
type durableCounter struct{ counter }

func (c *durableCounter) Freeze() (flotilla.Frozen, error) {
	return frozenCounter{bytes.NewReader(binary.BigEndian.AppendUint64(nil, c.sum))}, nil
}

func (c *durableCounter) Restore(_ flotilla.Index, state io.Reader) error {
	b, err := io.ReadAll(state)
	if err != nil || len(b) != 8 {
		return errors.Join(err, errors.New("not a sum"))
	}
	c.sum = binary.BigEndian.Uint64(b)
	return nil
}

// exportAnywhere has the node that leads export a group, and counts those that refused and
// named it.
func exportAnywhere(
	t *testing.T,
	c *testCluster,
	g flotilla.GroupID,
	w *bytes.Buffer,
) (h snapshotstream.Header, refused int) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); {
		refused = 0
		for id := range c.hosts {
			w.Reset()
			h, err := c.hosts[id].Group(g).Export(t.Context(), w)
			if err == nil {
				return h, refused
			}
			if code := flotilla.CodeOf(err); code != flotilla.CodeNotLeader && code != flotilla.CodeNoLeader {
				t.Fatal(err)
			}
			refused++
		}
		backOff(t.Context())
	}
	t.Fatal("no node exports the group")
	return h, refused
}

type frozenCounter struct{ *bytes.Reader }

func (frozenCounter) Close() error { return nil }

// createKeyspace makes a keyspace that holds its own name. The write is tried once.
func createKeyspace(t *testing.T, h *flotilla.Host, name string) flotilla.GroupID {
	t.Helper()
	id, err := h.Admin().CreateKeyspace(t.Context(), name)
	check(t, err)
	_, err = h.Group(id).Propose(t.Context(), []byte(name))
	check(t, err)
	return id
}

func etcdRequest(op mvccwire.Op, first, second string) []byte {
	return mvccwire.Request(op, mvccwire.AppendBytes(mvccwire.AppendBytes(nil, 1, []byte(first)), 2, []byte(second)))
}
