package library_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/server/keyspaces"
)

const checkInterval = 2 * time.Second

// injectedFaults has the faults of one node's machines. It outlasts the node's restarts.
type injectedFaults struct {
	// swap replaces the next "good" in a command, once.
	swap atomic.Pointer[string]
	// freeze, if set, wraps FreezeToCompare.
	freeze atomic.Pointer[func(flotilla.Frozen, string) (flotilla.Frozen, string, error)]
	// freezes counts the calls of FreezeToCompare.
	freezes atomic.Int64
}

func (p *injectedFaults) onFreeze(f func(flotilla.Frozen, string) (flotilla.Frozen, string, error)) {
	p.freeze.Store(&f)
}

type comparableSnapshotter interface {
	flotilla.Snapshotter
	flotilla.Comparable
}

// faultyMachine is a machine with injected faults.
type faultyMachine struct {
	comparableSnapshotter
	injectedFaults *injectedFaults
}

func (m faultyMachine) Apply(batch []flotilla.Command) ([][]byte, error) {
	batch = slices.Clone(batch)
	for i, c := range batch {
		if bytes.Contains(c.Data, []byte("good")) {
			if to := m.injectedFaults.swap.Swap(nil); to != nil {
				batch[i].Data = bytes.Replace(c.Data, []byte("good"), []byte(*to), 1)
			}
		}
	}
	return m.comparableSnapshotter.Apply(batch)
}

func (m faultyMachine) FreezeToCompare() (flotilla.Frozen, string, error) {
	m.injectedFaults.freezes.Add(1)
	state, format, err := m.comparableSnapshotter.FreezeToCompare()
	if wrap := m.injectedFaults.freeze.Load(); wrap != nil && err == nil {
		return (*wrap)(state, format)
	}
	return state, format, err
}

// faultyDurable is faultyMachine for the machine of a keyspace.
type faultyDurable struct {
	faultyMachine
	io.Closer
}

func (m faultyDurable) Applied() flotilla.Index {
	return m.comparableSnapshotter.(flotilla.Durable).Applied()
}

// commandLog is an embedder's machine that keeps all commands.
type commandLog struct{ text []byte }

func (d *commandLog) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		d.text = append(d.text, c.Data...)
	}
	return nil, nil
}

func (d *commandLog) Query([]byte) ([]byte, error) { return d.text, nil }

func (d *commandLog) Freeze() (flotilla.Frozen, error) {
	return frozenCommandLog{bytes.NewReader(d.text)}, nil
}

func (d *commandLog) FreezeToCompare() (flotilla.Frozen, string, error) {
	state, err := d.Freeze()
	return state, "log 1", err
}

func (d *commandLog) Restore(_ flotilla.Index, state io.Reader) error {
	text, err := io.ReadAll(state)
	if err == nil {
		d.text = text
	}
	return err
}

// machineKind is a kind of machine, and how to write and read it.
type machineKind struct {
	new  func() comparableSnapshotter // nil for a keyspace
	put  func(key, value string) []byte
	read []byte
}

var machineKinds = map[string]machineKind{
	"embedder": {
		new: func() comparableSnapshotter { return &commandLog{} },
		put: func(key, value string) []byte { return []byte(key + "=" + value + "\n") },
	},
	"kv": {
		new: func() comparableSnapshotter { return kv.New() },
		put: func(key, value string) []byte {
			return kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: []byte(key), Value: []byte(value)})
		},
		read: kv.AppendGet(nil, []byte("k")),
	},
	"keyspace": {
		put:  func(key, value string) []byte { return etcdRequest(mvccwire.OpPut, key, value) },
		read: etcdRequest(mvccwire.OpRange, "k", "l"),
	},
}

// checkedCluster is a cluster whose replicas check each other often, with one group under test.
type checkedCluster struct {
	*testCluster
	machineKind
	group  flotilla.GroupID
	faults map[flotilla.NodeID]*injectedFaults
	stores map[flotilla.NodeID]*keyspaces.Node
}

// withChecks runs f with n nodes on fake time. change may be nil.
func withChecks(
	t *testing.T,
	n int,
	kind string,
	change func(*flotilla.Config),
	f func(t *testing.T, c *checkedCluster),
) {
	simulated(t, n, func(t *testing.T, base *testCluster) {
		c := &checkedCluster{
			base,
			machineKinds[kind],
			1,
			map[flotilla.NodeID]*injectedFaults{},
			map[flotilla.NodeID]*keyspaces.Node{},
		}
		c.change = func(cfg *flotilla.Config) {
			cfg.CheckInterval = checkInterval
			if change != nil {
				change(cfg)
			}
		}
		for id := range c.Addrs {
			c.faults[id] = new(injectedFaults)
			c.start(id)
		}
		defer func() {
			for id := range c.hosts {
				c.stop(id)
			}
		}()

		c.makeMetaLeader(1, c.hosts[1].Reached()...)
		if c.new == nil {
			for id := range c.Addrs {
				c.awaitReady(id)
			}
			c.group = createKeyspace(t, c.hosts[1], "a")
		}
		c.write("first", "value")
		time.Sleep(2 * checkInterval)
		f(t, c)
	})
}

func (c *checkedCluster) start(id flotilla.NodeID) {
	c.t.Helper()
	cfg, p := c.config(id), c.faults[id]
	cfg.SnapshotThreshold = 4 << 10
	if c.new != nil {
		cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return faultyMachine{c.new(), p} }
	}

	// so each node flushes and sweeps at other times
	store, err := keyspaces.Open(&cfg, mvcc.Options{FlushBytes: 1 << (9 + id)})
	check(c.t, err)
	open := cfg.OpenKind
	cfg.OpenKind = func(kind string, g flotilla.GroupID) (flotilla.StateMachine, error) {
		m, err := open(kind, g)
		if err != nil {
			return nil, err
		}
		return faultyDurable{faultyMachine{m.(comparableSnapshotter), p}, m.(io.Closer)}, nil
	}
	h, err := flotilla.Open(c.t.Context(), cfg)
	check(c.t, err)
	store.Start(h)
	c.hosts[id], c.stores[id] = h, store
}

func (c *checkedCluster) stop(id flotilla.NodeID) {
	c.close(id)
	check(c.t, c.stores[id].Close())
}

func (c *checkedCluster) kill(id flotilla.NodeID) {
	check(c.t, c.hosts[id].Kill())
	c.stores[id].Abandon()
	delete(c.hosts, id)
}

func (c *checkedCluster) write(key, value string) flotilla.Result {
	c.t.Helper()
	result, err := propose(c.hosts[1], c.group, string(c.put(key, value)))
	check(c.t, err)
	return result
}

// diverge has the given nodes store their own value for one write. It then has every node take a
// snapshot, and drop the log before it.
func (c *checkedCluster) diverge(values map[flotilla.NodeID]string) {
	c.t.Helper()
	for id, value := range values {
		c.faults[id].swap.Store(&value)
	}
	c.write("k", "good")
	for i := range 20 {
		c.write(fmt.Sprint("filler", i), fmt.Sprintf("%1000d", i))
	}
}

// hasValue reports whether the replica on a node is a voter in service, and has the value.
func (c *checkedCluster) hasValue(id flotilla.NodeID, value string) bool {
	s, here := c.hosts[id].Replica(c.group)
	if !here || s.Err != nil || !slices.Contains(s.Voters, id) {
		return false
	}
	answer, _ := c.hosts[id].Group(c.group).QueryStale(c.t.Context(), c.read)
	return bytes.Contains(answer, []byte(value))
}

func (c *checkedCluster) leader() flotilla.NodeID {
	s, _ := c.hosts[1].Replica(c.group)
	return s.Leader
}

func (c *checkedCluster) evidence(id flotilla.NodeID, suffix string) string {
	return filepath.Join(c.DirOf(id), "diverged", fmt.Sprint(c.group, suffix))
}

// wantFindings fails unless the nodes that report a diverged replica, and a dispute, are
// exactly these.
func (c *checkedCluster) wantFindings(diverged, disputed []flotilla.NodeID) {
	c.t.Helper()
	for id, h := range c.hosts {
		health := h.Health()
		if len(health.Diverged) > 0 != slices.Contains(diverged, id) ||
			len(health.Disputed) > 0 != slices.Contains(disputed, id) {
			c.t.Fatalf("node %d reports %v as diverged and %v as disputed: %+v",
				id, health.Diverged, health.Disputed, h.Stats().Checks)
		}
	}
}

func TestDivergedFollowerIsRebuilt(t *testing.T) {
	withChecks(t, 3, "embedder", nil, func(t *testing.T, c *checkedCluster) {
		testHealing(t, c, c.leader()%3+1)
	})
}

func testHealing(t *testing.T, c *checkedCluster, odd flotilla.NodeID) {
	c.diverge(map[flotilla.NodeID]string{odd: "evil"})
	eventually(t, "the fault bites", func() bool { return c.hasValue(odd, "evil") })
	eventually(t, "all replicas have the value", func() bool {
		return c.hasValue(1, "good") && c.hasValue(2, "good") && c.hasValue(3, "good")
	})
	if state, err := os.ReadFile(c.evidence(odd, ".state")); !bytes.Contains(state, []byte("evil")) {
		t.Errorf("the evidence lacks the wrong value: %v", err)
	}
	if c.hosts[odd].DiskUsage().Evidence == 0 {
		t.Error("the evidence does not count as used space")
	}

	c.stop(odd)
	c.start(odd)
	c.write("last", "value")
	time.Sleep(5 * checkInterval)
	c.wantFindings([]flotilla.NodeID{odd}, nil)
	if s := c.hosts[odd].Stats().Checks; !c.hasValue(odd, "good") || s.Agreed == 0 || s.Outvoted > 0 {
		t.Fatalf("after a restart the new replica does not agree: %+v", s)
	}
	check(t, os.RemoveAll(filepath.Dir(c.evidence(odd, ""))))
	eventually(t, "the finding ends with its evidence", func() bool { return len(c.hosts[odd].Health().Diverged) == 0 })
}

type frozenCommandLog struct{ *bytes.Reader }

func (frozenCommandLog) Close() error { return nil }
