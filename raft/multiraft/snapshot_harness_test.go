package multiraft

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// memSnaps is a SnapshotStore in memory. It outlives engines, as a disk does.
type memSnaps struct {
	// Newest gives the size 0, as for a state whose keys are overwritten
	reportsZeroSize atomic.Bool

	slow time.Duration // what a Save takes

	mu struct {
		sync.Mutex
		stored  map[wire.GroupID][]memSnap // newest first
		saves   []wire.Snapshot
		dropped int
		fail    error // of Save
		stuck   bool  // what is damaged cannot be set aside
	}
}

type memSnap struct {
	s     wire.Snapshot
	state []byte
	bad   bool
}

func newMemSnaps() *memSnaps {
	m := &memSnaps{}
	m.mu.stored = map[wire.GroupID][]memSnap{}
	return m
}

func (m *memSnaps) Newest(g wire.GroupID) (wire.Snapshot, int64, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if stored := m.mu.stored[g]; len(stored) > 0 {
		return stored[0].s, int64(len(stored[0].state)) * oneIf(!m.reportsZeroSize.Load()), true
	}
	return wire.Snapshot{}, 0, false
}

func (m *memSnaps) Save(g wire.GroupID, s wire.Snapshot, write func(io.Writer) error) error {
	var state bytes.Buffer
	if err := write(&state); err != nil {
		return err
	}
	time.Sleep(m.slow)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.fail != nil {
		return m.mu.fail
	}
	m.mu.saves = append(m.mu.saves, s)
	m.store(g, memSnap{s: s, state: state.Bytes()})
	return nil
}

// store keeps x as the newest, if it is; the caller holds the lock.
func (m *memSnaps) store(g wire.GroupID, x memSnap) {
	stored := m.mu.stored[g]
	if len(stored) > 0 && stored[0].s.Index >= x.s.Index {
		return
	}
	m.mu.stored[g] = append([]memSnap{x}, stored[:min(len(stored), 1)]...)
}

func (m *memSnaps) receive(g wire.GroupID, x memSnap) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.store(g, x)
}

// get returns the newest snapshot of g.
func (m *memSnaps) get(g wire.GroupID) (memSnap, bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if stored := m.mu.stored[g]; len(stored) > 0 {
		return stored[0], true
	}
	return memSnap{}, false
}

// corruptAll damages all snapshots of g.
func (m *memSnaps) corruptAll(g wire.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range m.mu.stored[g] {
		m.mu.stored[g][i].bad = true
	}
}

// keepDamaged makes damaged snapshots stay, as on a read-only disk.
func (m *memSnaps) keepDamaged() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.stuck = true
}

// corrupt damages the newest snapshot of g.
func (m *memSnaps) corrupt(g wire.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.stored[g][0].bad = true
}

func (m *memSnaps) Load(g wire.GroupID, i wire.Index, read func(io.Reader) error) error {
	m.mu.Lock()
	at := slices.IndexFunc(m.mu.stored[g], func(x memSnap) bool { return x.s.Index == i })
	if at < 0 {
		m.mu.Unlock()
		return snapshotstream.ErrNotHeld
	}
	x := m.mu.stored[g][at]
	if x.bad && !m.mu.stuck {
		m.mu.stored[g] = slices.Delete(m.mu.stored[g], at, at+1)
	}
	m.mu.Unlock()
	if x.bad { // half of the state, then the error
		return read(io.MultiReader(bytes.NewReader(x.state[:len(x.state)/2]), corruptReader{}))
	}
	return read(bytes.NewReader(x.state))
}

type corruptReader struct{}

func (corruptReader) Read([]byte) (int, error) { return 0, snapshotstream.ErrCorrupt }

func (m *memSnaps) Drop(g wire.GroupID) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.stored, g)
	m.mu.dropped++
	return nil
}

func (m *memSnaps) saved() []wire.Index {
	m.mu.Lock()
	defer m.mu.Unlock()
	var all []wire.Index
	for _, s := range m.mu.saves {
		all = append(all, s.Index)
	}
	return all
}

// fakeCourier is a Courier that takes a while. It reports progress halfway, and delivers the
// snapshot at the end.
type fakeCourier struct {
	c            *cluster
	from         wire.NodeID
	time         time.Duration
	asyncInstall bool // as the real one it does not wait for the install

	mu struct {
		sync.Mutex
		sends, peak, now int
		fail             error // every transfer ends with it
		// false: the receiver dies between store and install
		arrived func(wire.NodeID) bool
	}
}

func (r *fakeCourier) Send(ctx context.Context, m wire.Message, minIndex wire.Index, moved func(), done func(error)) {
	r.mu.Lock()
	r.mu.sends++
	r.mu.now++
	r.mu.peak = max(r.mu.peak, r.mu.now)
	fail := r.mu.fail
	r.mu.Unlock()
	go func() {
		err := r.transfer(ctx, m, minIndex, moved)
		if err == nil {
			err = fail
		}
		r.mu.Lock()
		r.mu.now--
		r.mu.Unlock()
		done(err)
	}()
}

func (r *fakeCourier) transfer(ctx context.Context, m wire.Message, minIndex wire.Index, moved func()) error {
	x, ok := r.c.nodes[r.from].snaps.get(m.Group)
	if !ok || x.s.Index < minIndex {
		return snapshotstream.ErrNotHeld
	}

	e := r.c.net.reachable(r.from, m.To)
	if e == nil {
		return &wire.Error{Code: wire.CodeUnreachable}
	}
	if err := e.OfferSnapshot(ctx, m); err != nil {
		return err
	}

	for range 2 {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(r.time / 2):
		}
		moved()
	}

	e = r.c.net.reachable(r.from, m.To)
	if e == nil {
		return &wire.Error{Code: wire.CodeUnreachable}
	}

	r.mu.Lock()
	fail, arrived := r.mu.fail, r.mu.arrived
	r.mu.Unlock()
	if fail != nil {
		return fail
	}

	r.c.nodes[m.To].snaps.receive(m.Group, x)
	if arrived != nil && !arrived(m.To) {
		return errors.New("the receiver is gone")
	}
	if r.asyncInstall {
		go func() { _ = e.InstallSnapshot(context.Background(), m.Group, x.s) }()
		return nil
	}
	return e.InstallSnapshot(ctx, m.Group, x.s)
}

// Freeze implements Snapshotter: all that was applied.
func (r *recordingMachine) Freeze() (Frozen, error) {
	r.enter()
	defer r.leave()
	return &frozenLog{log: r.commands()}, nil
}

// Restore implements Snapshotter.
func (r *recordingMachine) Restore(at wire.Index, state io.Reader) error {
	r.enter()
	defer r.leave()
	raw, err := io.ReadAll(state)
	if err != nil {
		return err
	}
	if r.onRestore != nil {
		if err := r.onRestore(at); err != nil {
			return err
		}
	}

	var log []Command
	for len(raw) > 0 {
		n := binary.BigEndian.Uint64(raw[16:])
		log = append(log, Command{
			Index: wire.Index(binary.BigEndian.Uint64(raw)),
			Term:  wire.Term(binary.BigEndian.Uint64(raw[8:])),
			Data:  raw[24 : 24+n],
		})
		raw = raw[24+n:]
	}

	if n := len(log); n > 0 && log[n-1].Index > at {
		return fmt.Errorf("a state up to %d holds a command of %d", at, log[n-1].Index)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.log = log
	r.mu.restores++
	return nil
}

type frozenLog struct{ log []Command }

func (f *frozenLog) WriteTo(w io.Writer) (int64, error) {
	var b []byte
	for _, c := range f.log {
		b = binary.BigEndian.AppendUint64(b, uint64(c.Index))
		b = binary.BigEndian.AppendUint64(b, uint64(c.Term))
		b = binary.BigEndian.AppendUint64(b, uint64(len(c.Data)))
		b = append(b, c.Data...)
	}
	n, err := w.Write(b)
	return int64(n), err
}

func (f *frozenLog) Close() error { return nil }

// withSnapshots gives every node of c a store and a courier; a snapshot is due after each interval
// of bytes of log.
func withSnapshots(c *cluster, interval int64) *cluster {
	for id, n := range c.nodes {
		n.snaps = newMemSnaps()
		n.courier = &fakeCourier{c: c, from: id, time: 100 * time.Millisecond}
	}
	c.config = func(cfg *Config) {
		n := c.nodes[cfg.Self]
		cfg.Snapshots, cfg.Courier, cfg.SnapshotBytes = n.snaps, n.courier, interval
	}
	return c
}

// startSnapshotCluster starts three nodes with group 1 and a low threshold for snapshots.
func startSnapshotCluster(t testing.TB) *cluster {
	c := withSnapshots(newCluster(t, 3, 1), 4000)
	c.startAll()
	return c
}

// newLagging starts three nodes. One is cut off and lacks entries that the leader has compacted.
func newLagging(t testing.TB) (c *cluster, leader, behind *node) {
	t.Helper()
	c = withSnapshots(newCluster(t, 3, 1), 4000)
	c.startAll()
	leader, behind = c.leaveBehind(t, 200)
	return c, leader, behind
}

// leaveBehind cuts a node off while count commands are applied and the leader's log drops all but
// the last hundred or fewer.
func (c *cluster) leaveBehind(t testing.TB, count int) (leader, behind *node) {
	t.Helper()
	leader = c.leader(1)
	behind = c.other(leader)
	c.net.isolate(behind.id, true)
	proposeMany(t, leader.engine, 1, count)
	waitFor(t, "a compacted log", func() bool { return leader.firstIndex(1) > wire.Index(count-100) })
	return leader, behind
}

// proposeMany has count commands of some 100 bytes applied in group g.
func proposeMany(t testing.TB, e *Engine, g wire.GroupID, count int) (last Result) {
	t.Helper()
	for i := range count {
		last = mustPropose(t, e, g, fmt.Sprintf("%0100d", i))
		time.Sleep(time.Millisecond) // lets all nodes become idle
	}
	return last
}

// waitFor waits in fake time until ok.
var waitFor = poll.Every(20 * time.Millisecond).For(40 * time.Second).Until

func (n *node) firstIndex(g wire.GroupID) wire.Index {
	firstIndex, _ := n.log.Bounds(g)
	return firstIndex
}

// wantSameCommands fails unless all machines of group g hold the same commands, each once and
// in order.
func (c *cluster) wantSameCommands(g wire.GroupID) {
	c.t.Helper()
	want := c.nodes[1].machines[g].commands()
	for i := 1; i < len(want); i++ {
		if want[i].Index < want[i-1].Index {
			c.t.Fatalf("command %d of index %d comes after %d", i, want[i].Index, want[i-1].Index)
		}
	}
	for id, n := range c.nodes {
		got := n.machines[g].commands()
		if !slices.EqualFunc(want, got, func(a, b Command) bool {
			return a.Index == b.Index && a.Term == b.Term && bytes.Equal(a.Data, b.Data)
		}) {
			c.t.Fatalf("node %d holds %d commands, node 1 %d, or others", id, len(got), len(want))
		}
	}
}

// waitApplied waits until every node has applied group g up to index.
func (c *cluster) waitApplied(g wire.GroupID, index wire.Index) {
	c.t.Helper()
	for id, n := range c.nodes {
		waitFor(c.t, "node "+id.String()+" applies it all", func() bool {
			s, _ := n.engine.GroupStatus(g)
			return s.Err != nil || s.Applied >= index
		})
	}
}

func (r *recordingMachine) restored() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.restores
}

func (r *fakeCourier) count() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.sends
}

func (r *fakeCourier) running() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.now
}

func (r *fakeCourier) failWith(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.fail = err
}
