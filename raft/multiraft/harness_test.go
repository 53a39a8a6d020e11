package multiraft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
	"flotilla/raft/wire"
)

var must = testenv.Must

// network connects engines of one process. Without a delay a Send is a call of the receiver.
type network struct {
	delay time.Duration

	mu struct {
		sync.Mutex
		drop       func(from, to wire.NodeID, m *wire.Message) bool // nil drops nothing
		transports map[wire.NodeID]*transport
		cut        map[[2]wire.NodeID]bool
	}
}

// transport is one node's Transport.
type transport struct {
	net    *network
	self   wire.NodeID
	engine *Engine

	mu struct {
		sync.Mutex
		sends    []recordedSend
		forwards int
		record   bool
	}
}

type recordedSend struct {
	to   wire.NodeID
	lane wire.Lane
	msgs []wire.Message
}

func newNetwork() *network {
	n := &network{}
	n.mu.transports = map[wire.NodeID]*transport{}
	n.mu.cut = map[[2]wire.NodeID]bool{}
	return n
}

func (n *network) transport(id wire.NodeID) *transport {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := &transport{net: n, self: id}
	n.mu.transports[id] = p
	return p
}

// isolate cuts or heals everything from and to id.
func (n *network) isolate(id wire.NodeID, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for other := range n.mu.transports {
		n.mu.cut[[2]wire.NodeID{id, other}] = cut
		n.mu.cut[[2]wire.NodeID{other, id}] = cut
	}
}

func (n *network) reachable(from, to wire.NodeID) *Engine {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.mu.transports[to]
	if p == nil || p.engine == nil || n.mu.cut[[2]wire.NodeID{from, to}] {
		return nil
	}
	return p.engine
}

func (p *transport) Send(to wire.NodeID, lane wire.Lane, msgs []wire.Message) error {
	p.mu.Lock()
	if p.mu.record {
		p.mu.sends = append(p.mu.sends, recordedSend{to: to, lane: lane, msgs: slices.Clone(msgs)})
	}

	p.mu.Unlock()
	if p.net.reachable(p.self, to) == nil {
		return &wire.Error{Code: wire.CodeUnreachable}
	}

	kept := make([]wire.Message, 0, len(msgs))
	for _, m := range msgs {
		if m.Type.Lane() != lane {
			panic("message on the wrong lane")
		}
		if p.net.dropped(p.self, to, &m) {
			continue
		}
		m.Entries = slices.Clone(m.Entries)
		kept = append(kept, m)
	}

	deliver := func() {
		if e := p.net.reachable(p.self, to); e != nil && len(kept) > 0 {
			e.HandleMessages(p.self, kept)
		}
	}
	if p.net.delay == 0 {
		deliver()
	} else {
		time.AfterFunc(p.net.delay, deliver)
	}
	return nil
}

func (n *network) dropped(from, to wire.NodeID, m *wire.Message) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.drop != nil && n.mu.drop(from, to, m)
}

// dropIf lets f decide which messages get lost.
func (n *network) dropIf(f func(from, to wire.NodeID, m *wire.Message) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.drop = f
}

func (p *transport) Forward(ctx context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	p.mu.Lock()
	p.mu.forwards++
	p.mu.Unlock()
	e := p.net.reachable(p.self, to)
	if e == nil {
		return nil, &wire.Error{Code: wire.CodeUnreachable}
	}

	reply, err := serveForward(ctx, e, p.self, request)
	if w, ok := errors.AsType[*wire.Error](err); ok { // as the wire would carry it
		w = wire.ReadError(wire.NewReader(wire.AppendError(nil, w)))
		return nil, w
	}
	if p.net.reachable(p.self, to) == nil {
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome}
	}
	return reply, err
}

type recordingMachine struct {
	onApply func([]Command) error // may panic or wait
	onQuery func([]byte)
	// onRestore is asked when a state was read.
	onRestore func(wire.Index) error

	mu struct {
		sync.Mutex
		log      []Command
		inUse    bool
		restores int
	}
}

func (r *recordingMachine) enter() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.inUse {
		panic("machine called from two goroutines at once")
	}
	r.mu.inUse = true
}

func (r *recordingMachine) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.inUse = false
}

func (r *recordingMachine) Apply(batch []Command) ([][]byte, error) {
	r.enter()
	defer r.leave()
	if r.onApply != nil {
		if err := r.onApply(batch); err != nil {
			return nil, err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	results := make([][]byte, len(batch))
	for i, c := range batch {
		r.mu.log = append(r.mu.log, c)
		results[i] = fmt.Appendf(nil, "%d:%s", len(r.mu.log), c.Data)
	}
	return results, nil
}

// Query answers the number of commands applied.
func (r *recordingMachine) Query(request []byte) ([]byte, error) {
	r.enter()
	defer r.leave()
	if r.onQuery != nil {
		r.onQuery(request)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if string(request) == "fail" {
		return nil, errors.New("the machine does not like it")
	}
	return fmt.Appendf(nil, "%d", len(r.mu.log)), nil
}

func (r *recordingMachine) commands() []Command {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.mu.log)
}

// cluster is some engines in one process.
type cluster struct {
	t             testing.TB
	net           *network
	nodes         map[wire.NodeID]*node
	groups        []wire.GroupID
	config        func(*Config)
	machines      func(wire.NodeID, wire.GroupID) StateMachine
	starts        uint64
	validate      func(command []byte) error
	quickValidate bool
	mayRefer      bool // GroupConfig.Referable
}

type node struct {
	id        wire.NodeID
	log       *memLog
	snaps     *memSnaps // nil unless withSnapshots
	courier   *fakeCourier
	transport *transport
	engine    *Engine
	machines  map[wire.GroupID]*recordingMachine
	events    *eventLog
}

type eventLog struct {
	mu  sync.Mutex
	all []Event
}

func (l *eventLog) add(ev Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, ev)
}

func eventsOf[E Event](l *eventLog) (found []E) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ev := range l.all {
		if e, ok := ev.(E); ok {
			found = append(found, e)
		}
	}
	return found
}

// newCluster makes nodes 1 to n, each a voter in each of groups. Those that run are killed when the
// test ends.
func newCluster(t testing.TB, n int, groups ...wire.GroupID) *cluster {
	c := &cluster{t: t, net: newNetwork(), nodes: map[wire.NodeID]*node{}, groups: groups}
	var ids []wire.NodeID
	for i := range n {
		ids = append(ids, wire.NodeID(i+1))
	}
	for _, id := range ids {
		nd := &node{id: id, log: newMemLog()}
		for _, g := range groups {
			nd.log.create(g, wire.Membership{Voters: ids})
		}
		c.nodes[id] = nd
	}
	t.Cleanup(c.killAll)
	return c
}

// startCluster returns a new cluster whose nodes all run.
func startCluster(t testing.TB, n int, groups ...wire.GroupID) *cluster {
	c := newCluster(t, n, groups...)
	c.startAll()
	return c
}

// prepare makes an engine for node id, with all its groups, and does not start it.
func (c *cluster) prepare(id wire.NodeID) *node {
	n := c.nodes[id]
	n.transport = c.net.transport(id)
	n.events = &eventLog{}
	c.starts++
	cfg := Config{
		Self:         id,
		Workers:      2,
		ApplyWorkers: 2,
		Seed:         c.starts,
		Log:          n.log,
		Transport:    n.transport,
		Events:       n.events.add,
		MayOffer:     func() bool { return true },
	}
	if c.config != nil {
		c.config(&cfg)
	}

	e, err := New(cfg)
	must(c.t, err)
	n.engine = e
	n.machines = map[wire.GroupID]*recordingMachine{}
	for _, g := range c.groups {
		if _, ok := n.log.State(g); !ok {
			continue
		}
		n.machines[g] = &recordingMachine{}
		var m StateMachine = n.machines[g]
		if c.machines != nil {
			if own := c.machines(id, g); own != nil {
				m = own
			}
		}

		must(c.t, e.AddGroup(GroupConfig{
			ID:        g,
			Machine:   m,
			Vet:       c.validate,
			QuickVet:  c.quickValidate,
			Referable: c.mayRefer,
		}))
	}
	return n
}

func (c *cluster) start(ids ...wire.NodeID) {
	for _, id := range ids {
		n := c.prepare(id)
		c.connect(n)
		n.engine.Start()
	}
}

func (c *cluster) connect(n *node) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	n.transport.engine = n.engine
}

func (c *cluster) startAll() {
	for id := range wire.NodeID(len(c.nodes)) {
		c.start(id + 1)
	}
}

// kill ends node id as a crash does.
func (c *cluster) kill(id wire.NodeID) {
	c.net.mu.Lock()
	c.nodes[id].transport.engine = nil
	c.net.mu.Unlock()
	c.nodes[id].engine.Kill()
}

func (c *cluster) killAll() {
	for id, n := range c.nodes {
		if n.engine != nil {
			c.kill(id)
		}
	}
}

// soon is the schedule for what needs at most an election.
var soon = poll.Every(50 * time.Millisecond).For(10 * time.Second)

// leader waits, in fake time, until all running nodes agree on a leader of g, and returns it.
func (c *cluster) leader(g wire.GroupID) *node {
	c.t.Helper()
	var leader *node
	soon.Until(c.t, fmt.Sprintf("group %d has a leader", g), func() bool {
		leader = c.leaderNow(g)
		return leader != nil
	})
	// in a bubble, this lets a leader of this very instant finish applying its first entry
	time.Sleep(time.Nanosecond)
	return leader
}

func (c *cluster) leaderNow(g wire.GroupID) *node {
	for _, n := range c.nodes {
		if n.engine == nil || n.engine.closing.Load() {
			continue
		}
		if s, ok := n.engine.GroupStatus(g); ok && s.Role == raft.Leader && s.Err == nil && c.agreed(g, s) {
			return n
		}
	}
	return nil
}

func (c *cluster) agreed(g wire.GroupID, leader GroupStatus) bool {
	for _, n := range c.nodes {
		if n.engine == nil || n.engine.closing.Load() {
			continue
		}
		s, ok := n.engine.GroupStatus(g)
		if ok && s.Err == nil && !n.engine.halted.Load() && c.net.reachable(leader.Leader, n.id) != nil &&
			(s.Term != leader.Term || s.Leader != leader.Leader) {
			return false
		}
	}
	return true
}

// other returns some node that is not n.
func (c *cluster) other(n *node) *node {
	return c.nodes[n.id%wire.NodeID(len(c.nodes))+1]
}

// timeoutCtx returns a context of d from now.
func timeoutCtx(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	_ = cancel // ends by itself, in fake time
	return ctx
}

func mustPropose(t testing.TB, e *Engine, g wire.GroupID, data string) Result {
	t.Helper()
	res, err := e.Propose(timeoutCtx(20*time.Second), g, []byte(data))
	if err != nil {
		t.Fatalf("propose %q: %v", data, err)
	}
	return res
}

func wantCode(t testing.TB, err error, want wire.Code) {
	t.Helper()
	if got := wire.CodeOf(err); got != want {
		t.Fatalf("got %v (code %v), want code %v", err, got, want)
	}
}
