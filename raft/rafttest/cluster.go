package rafttest

import (
	"errors"
	"fmt"
	"maps"
	"runtime/debug"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// Group is the id of the one group that a Cluster runs.
const Group wire.GroupID = 1

// readyLimit is how many Readys, which are a core's requests for work, a core may produce in a row
// without new input. A core that produces more is taken to loop forever.
const readyLimit = 1000

// Cluster simulates one Raft group. Each of its nodes has a real raft.Core, a simulated Disk and a
// simulated state machine.
//
// Nothing happens in a Cluster until its driver, the test that owns it, calls a method. A message
// arrives only when the driver calls Deliver, and a write becomes durable only when it calls Sync
// or Persist. So the driver decides the order of everything.
//
// Each thing that happens is reported as an Event to three receivers:
//   - model, which records the history of all replicas, such as the entries that are committed.
//   - observe, which is the driver's function.
//   - checkers, each of which tests one property of Raft against the model. If a test fails, the
//     result is a Violation.
type Cluster struct {
	config raft.Config // what all cores have in common
	// initial is the membership with which each new node's disk begins.
	initial wire.Membership
	nodes   map[wire.NodeID]*node

	model    *Model
	checkers []Checker
	observe  func(*Event)
	// addedAt has the index of the last applied change that has made each node a member.
	addedAt map[wire.NodeID]wire.Index
	// err is the first violation. The cluster does nothing more once it is set.
	err error
}

// node is one replica. Its disk and snaps survive a crash. Its core and its machine are made anew
// at each start.
type node struct {
	id       wire.NodeID
	disk     *Disk
	core     *raft.Core // nil while the node is down
	rd       raft.Ready
	reported State // as last reported in an EventState
	// membership is the one last reported in an EventState.
	membership wire.Membership
	// toApply has the committed entries that the machine has not applied yet.
	toApply    []wire.Entry
	machine    []wire.Entry // the machine's state: the data entries that it has applied
	snaps      []*Snapshot  // the durable snapshots, oldest first
	installing *Snapshot    // the snapshot that is being installed, if any
	asleep     bool         // whether the core last reported that it sleeps
	promotable []wire.NodeID
	seed       uint64
	// endAtWipe is the highest index that any log had when this node's disk was last lost.
	endAtWipe wire.Index
}

// NewCluster returns a cluster without nodes. Each core gets a copy of config, in which the cluster
// fills in Self, Log and the state read from the node's disk.
//
// observe gets every event. It is called in the middle of a core's work, so it must call no method
// that changes the cluster. It may keep the message of an EventSend.
func NewCluster(config raft.Config, initial wire.Membership, observe func(*Event)) *Cluster {
	config.Group = Group
	return &Cluster{
		config:   config,
		initial:  initial,
		nodes:    map[wire.NodeID]*node{},
		model:    NewModel(),
		checkers: Checkers(),
		observe:  observe,
		addedAt:  map[wire.NodeID]wire.Index{},
	}
}

// Err returns the first *Violation, or nil.
func (c *Cluster) Err() error { return c.err }

// Model returns the cluster's record of what has happened at the replicas.
func (c *Cluster) Model() *Model { return c.model }

// Nodes returns the ids of all nodes, sorted.
func (c *Cluster) Nodes() []wire.NodeID { return slices.Sorted(maps.Keys(c.nodes)) }

// Up reports whether node n runs.
func (c *Cluster) Up(n wire.NodeID) bool { return c.nodes[n] != nil && c.nodes[n].core != nil }

// Disk returns the disk of node n.
func (c *Cluster) Disk(n wire.NodeID) *Disk { return c.nodes[n].disk }

// emit gives an event to the model, the driver and the checkers, in that order.
func (c *Cluster) emit(e *Event) {
	c.model.Observe(e)
	c.observe(e)
	for _, ch := range c.checkers {
		if c.err != nil {
			return
		}
		if err := ch.Observe(c.model, e); err != nil {
			c.fail(ch.Name, err)
		}
	}
}

func (c *Cluster) fail(checker string, err error) {
	if c.err == nil {
		c.err = &Violation{Checker: checker, Err: err}
	}
}

// callCore makes one call into n's core, and then has poll carry out the core's Readys, which list
// what it wants written, sent and applied. A panic is recorded as a violation. callCore does
// nothing if the node is down, or after a violation.
func (c *Cluster) callCore(n *node, call func()) {
	if c.err != nil || n == nil || n.core == nil {
		return
	}
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		var broken *assert.Violation
		if err, ok := p.(error); ok && errors.As(err, &broken) {
			c.fail("core", fmt.Errorf("node %s: %w", n.id, err))
			return
		}
		c.fail("core", fmt.Errorf("node %s: panic: %v\n%s", n.id, p, debug.Stack()))
	}()

	call()
	c.poll(n)
	// A core may stop only if the test has broken its disk.
	if err := n.core.Err(); err != nil && n.disk.broken == nil {
		c.fail("core", fmt.Errorf("node %s stops: %w", n.id, err))
	}
}

// Add creates node n with an empty disk, and starts it. seed seeds the random numbers of its core.
func (c *Cluster) Add(n wire.NodeID, seed uint64) {
	assert.That(c.nodes[n] == nil, "node %d exists", n)
	c.nodes[n] = &node{id: n, disk: NewDisk(c.initial), seed: seed}
	c.Restart(n)
}

// Restart starts node id, which must be down, from its disk. Its machine begins with the newest
// snapshot that fits the log, or is empty if there is none.
func (c *Cluster) Restart(id wire.NodeID) {
	n := c.nodes[id]
	assert.That(n.core == nil, "node %d runs already", id)
	n.seed++
	cfg := c.config
	cfg.Self = id
	cfg.Log = n.disk
	cfg.Seed = n.seed
	if since := c.model.Replica(id).since; since != 0 {
		cfg.Since = since
	}
	cfg.HardState, cfg.Membership = n.disk.Restore()
	n.machine = nil
	n.installing = nil
	n.asleep = false
	if s := n.restorable(); s != nil {
		cfg.Applied, n.machine = s.Index, slices.Clip(s.machine)
	}

	core, err := raft.New(cfg)
	if err != nil {
		c.fail("core", fmt.Errorf("node %s does not start: %w", id, err))
		return
	}

	n.core = core
	n.rd = raft.Ready{}
	n.toApply = nil
	n.promotable = nil
	n.reported = State{Term: cfg.HardState.Term, Commit: cfg.HardState.Commit}
	n.membership = cfg.Membership
	c.emit(&Event{
		Kind:       EventStart,
		Node:       id,
		HardState:  cfg.HardState,
		Membership: cfg.Membership,
		Index:      cfg.Applied,
		Sum:        sumOf(n.machine),
	})
	// Handle whatever the new core has ready.
	c.callCore(n, func() {})
}

// Crash stops node id as a power cut would: queued writes are lost.
func (c *Cluster) Crash(id wire.NodeID) {
	n := c.nodes[id]
	if n == nil || n.core == nil {
		return
	}
	n.core, n.toApply = nil, nil
	c.emit(&Event{Kind: EventCrash, Node: id, Count: n.disk.Crash()})
}

// Call passes the core of node id to call, and then does the work that the core asks for. If the
// node is down, it does nothing.
func (c *Cluster) Call(id wire.NodeID, call func(*raft.Core)) {
	n := c.nodes[id]
	c.callCore(n, func() { call(n.core) })
}

// Deliver hands m to its receiver. If that node is down, the message is dropped.
func (c *Cluster) Deliver(m wire.Message) error { return c.deliverBy((*raft.Core).Step, m) }

// deliverBy hands m to the method step of its receiver's core.
func (c *Cluster) deliverBy(step func(*raft.Core, wire.Message) error, m wire.Message) error {
	n := c.nodes[m.To]
	if n == nil || n.core == nil || c.isGivenUp(m.From) {
		c.Drop(m)
		return nil
	}
	var err error
	c.emit(&Event{Kind: EventDeliver, Node: m.To, Message: m})
	c.callCore(n, func() { err = step(n.core, m) })
	return err
}

// Drop reports that the network has lost m.
func (c *Cluster) Drop(m wire.Message) { c.emit(&Event{Kind: EventDrop, Node: m.To, Message: m}) }

// Duplicate reports that the network has duplicated m. It is up to the driver to deliver the copy.
func (c *Cluster) Duplicate(m wire.Message) {
	c.emit(&Event{Kind: EventDuplicate, Node: m.To, Message: m})
}

// Read asks node id for a read index. context identifies the request.
func (c *Cluster) Read(id wire.NodeID, context uint64) {
	n := c.nodes[id]
	c.callCore(n, func() {
		c.emit(&Event{Kind: EventRead, Node: id, Context: context})
		n.core.ReadIndex(context)
	})
}

// Status returns the status of the core of node id. The node must be up.
func (c *Cluster) Status(id wire.NodeID) raft.Status { return c.nodes[id].core.Status() }

// Sync makes the oldest queued write of node id durable, and does not tell its core. It returns the
// token by which the core knows that write, and false if there is none.
func (c *Cluster) Sync(id wire.NodeID) (raft.Token, bool) {
	n := c.nodes[id]
	if c.err != nil || n == nil || n.disk.Pending() == 0 {
		return 0, false
	}
	token, u, err := n.disk.Sync()
	if err != nil {
		c.fail("disk", fmt.Errorf("node %s: %w", id, err))
	}
	c.emit(&Event{Kind: EventDurable, Node: id, Token: token, Update: u})
	return token, true
}

// Persist makes the oldest queued write of node id durable, and tells its core. It reports whether
// there was such a write.
func (c *Cluster) Persist(id wire.NodeID) bool {
	token, ok := c.Sync(id)
	if ok {
		c.Call(id, func(core *raft.Core) { core.Persisted(token) })
	}
	return ok
}

// Promotable returns the learners that node id last reported as caught up.
func (c *Cluster) Promotable(id wire.NodeID) []wire.NodeID { return c.nodes[id].promotable }

// Machine returns the state of the machine of node id: the data entries that it has applied or
// received in a snapshot.
func (c *Cluster) Machine(id wire.NodeID) []wire.Entry { return c.nodes[id].machine }
