package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/probe"
	"flotilla/internal/testutil/noderig"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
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

// testCluster is a cluster whose nodes are bare hosts, with a counter in each group.
type testCluster struct {
	*noderig.Cluster[*flotilla.Host]
	t *testing.T
	// hosts is the rig's map of running nodes. A test that opens or ends a node itself updates it.
	hosts map[flotilla.NodeID]*flotilla.Host
	// probes reach into the nodes that were opened with the context of probing.
	probes map[flotilla.NodeID]*probe.Node
	logs   bool
	// change edits a node's Config before it is opened.
	change func(*flotilla.Config)
}

// newCluster returns n nodes on loopback, and opens none.
func newCluster(t *testing.T, n int) *testCluster {
	t.Helper()
	return newClusterOn(t, noderig.Loopback(t), n)
}

func newClusterOn(t *testing.T, network *noderig.Network, n int) *testCluster {
	t.Helper()
	c := &testCluster{t: t, probes: map[flotilla.NodeID]*probe.Node{}}
	c.Cluster = noderig.New(network, noderig.Options[*flotilla.Host]{
		Nodes: n,
		Start: func(id flotilla.NodeID) (*flotilla.Host, error) { return flotilla.Open(c.probing(id), c.config(id)) },
		Kill:  (*flotilla.Host).Kill,
	})
	c.hosts = c.Nodes
	t.Cleanup(c.closeAll)
	return c
}

// simulated runs f in a bubble of fake time, with n nodes on a simulated network.
func simulated(t *testing.T, n int, f func(t *testing.T, c *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, noderig.Simulate(t, noderig.PeerDelay), n)
		defer c.closeAll()
		f(t, c)
	})
}

// another returns a separate cluster of n nodes on the same network.
func (c *testCluster) another(n int) *testCluster {
	c.t.Helper()
	return newClusterOn(c.t, c.Net, n)
}

var check = testenv.Must

// often is the schedule of most waits, and patiently gives up after a time that no healthy cluster
// needs.
var (
	often      = poll.Every(5 * time.Millisecond)
	patiently  = often.For(20 * time.Second)
	eventually = patiently.Until
)

func (c *testCluster) source(id flotilla.NodeID) *pki.Source {
	c.t.Helper()
	return pki.NewSource(c.Credentials(id, time.Hour))
}

// config is what node id is opened with.
func (c *testCluster) config(id flotilla.NodeID) flotilla.Config {
	cfg := flotilla.Config{
		Groups: 2, Heartbeat: 50 * time.Millisecond, ElectionTimeout: 500 * time.Millisecond,
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
	}
	if c.logs {
		cfg.Logger = slog.New(slog.NewTextHandler(c.t.Output(), &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	cfg = c.Config(id, cfg)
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
	c.Start(id)
	return c.hosts[id]
}

func (c *testCluster) openAll() {
	c.t.Helper()
	for id := range c.Addrs {
		c.open(id)
	}
	for id := range c.Addrs {
		c.awaitReady(id)
	}
	// Ready covers group 0 alone, and a split vote may delay a data group. Some tests break groups
	// on purpose, so the wait may run out.
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
	defer cancel()
	electing := func(g flotilla.GroupStatus) bool { return g.Err == nil && g.Leader == 0 }
	for _, h := range c.hosts {
		often.Wait(ctx, func() bool { return !slices.ContainsFunc(h.Replicas(), electing) })
	}
}

// awaitReady waits until node id is ready.
func (c *testCluster) awaitReady(id flotilla.NodeID) {
	c.t.Helper()
	noderig.AwaitReady(c.t, c.hosts[id], 20*time.Second)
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
func propose(h *flotilla.Host, group flotilla.GroupID, command string) (r flotilla.Result, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	often.Wait(ctx, func() bool {
		r, err = h.Group(group).Propose(ctx, []byte(command))
		return err == nil || flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome
	})
	return r, err
}

// sum reads a group's counter linearizably.
func sum(t testing.TB, h *flotilla.Host, group flotilla.GroupID) uint64 {
	t.Helper()
	var answer []byte
	err := patiently.Retry(context.Background(), func(ctx context.Context) (err error) {
		answer, err = h.Group(group).Query(ctx, nil)
		return err
	})
	if err != nil {
		t.Fatalf("read group %d: %v", group, err)
	}
	return binary.BigEndian.Uint64(answer)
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
	eventually(t, "a node exports the group", func() bool {
		refused = 0
		for _, node := range c.hosts {
			w.Reset()
			var err error
			h, err = node.Group(g).Export(t.Context(), w)
			if err == nil {
				return true
			}
			if code := flotilla.CodeOf(err); code != flotilla.CodeNotLeader && code != flotilla.CodeNoLeader {
				t.Fatal(err)
			}
			refused++
		}
		return false
	})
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
