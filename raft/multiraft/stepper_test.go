package multiraft

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// steppedCluster is a cluster of engines without a goroutine: frames and requests wait until
// deliver.
type steppedCluster struct {
	t      *testing.T
	nodes  []*steppedNode
	frames []func()
}

// steppedNode is one of them and its Transport.
type steppedNode struct {
	c       *steppedCluster
	id      wire.NodeID
	s       *Stepper
	machine *echoMachine
}

func (n *steppedNode) Send(to wire.NodeID, _ wire.Lane, msgs []wire.Message) error {
	kept := append([]wire.Message(nil), msgs...)
	n.c.frames = append(n.c.frames, func() { n.c.nodes[to-1].s.Engine().HandleMessages(n.id, kept) })
	return nil
}

func (n *steppedNode) Forward(context.Context, wire.NodeID, []byte) ([]byte, error) {
	n.c.t.Error("a stepped engine waits in Transport.Forward")
	return nil, errors.New("unused")
}

func (n *steppedNode) forward(to wire.NodeID, request []byte, done func([]byte, error)) func() {
	n.c.frames = append(n.c.frames, func() { n.c.nodes[to-1].s.HandleForward(n.id, request, done) })
	return func() {}
}

// echoMachine keeps commands; the result is the command.
type echoMachine struct{ got [][]byte }

func (m *echoMachine) Apply(batch []Command) ([][]byte, error) {
	results := make([][]byte, 0, len(batch))
	for _, c := range batch {
		m.got = append(m.got, c.Data)
		results = append(results, c.Data)
	}
	return results, nil
}

func (m *echoMachine) Query([]byte) ([]byte, error) { return bytes.Join(m.got, []byte{' '}), nil }

func newStepped(t *testing.T) *steppedCluster {
	c := &steppedCluster{t: t}
	for id := wire.NodeID(1); id <= 3; id++ {
		log := newMemLog()
		log.create(1, wire.Membership{Voters: []wire.NodeID{1, 2, 3}})
		n := &steppedNode{c: c, id: id, machine: &echoMachine{}}
		s, err := NewStepper(Config{Self: id, Workers: 1, Log: log, Transport: n, Seed: uint64(id)}, n.forward)
		must(t, err)
		must(t, s.Engine().AddGroup(GroupConfig{ID: 1, Machine: n.machine}))
		n.s = s
		c.nodes = append(c.nodes, n)
	}
	return c
}

// settle runs everything that is due.
func (c *steppedCluster) settle() {
	for range 1000 {
		frames, idle := c.frames, true
		c.frames = nil
		for _, deliver := range frames {
			deliver()
		}

		for _, n := range c.nodes {
			due := n.s.Due()
			idle = idle && due == 0
			n.s.Turn()
			if n.s.BeginCommit() {
				n.s.EndCommit()
			}
			n.s.Apply()
		}
		if idle && len(c.frames) == 0 {
			return
		}
	}
	c.t.Fatal("no rest after 1000 rounds")
}

// lead ticks node 1 until it leads.
func (c *steppedCluster) lead() *steppedNode {
	for range 100 {
		c.nodes[0].s.Tick()
		c.settle()
		if st, _ := c.nodes[0].s.Engine().GroupStatus(1); st.Role == raft.Leader {
			return c.nodes[0]
		}
	}
	c.t.Fatal("node 1 does not lead")
	return nil
}

// TestStepper: commands, forwarded ones too, reads, waits and transfers without a goroutine; each
// caller is answered once.
func TestStepper(t *testing.T) {
	c := newStepped(t)
	reported := map[string]int{}
	callback := func(what string) func(Result, error) {
		return func(r Result, err error) {
			reported[what]++
			if err != nil || string(r.Value) != what {
				t.Errorf("%s: %q, %v", what, r.Value, err)
			}
		}
	}
	c.nodes[1].s.Propose(1, []byte("early"), func(_ Result, err error) {
		reported["early"]++
		if wire.CodeOf(err) != wire.CodeNoLeader {
			t.Errorf("without a leader: %v", err)
		}
	})
	c.settle()
	leader := c.lead()
	leader.s.Propose(1, []byte("a"), callback("a"))
	c.settle()
	c.nodes[1].s.Propose(1, []byte("b"), callback("b")) // forwarded
	c.settle()
	c.nodes[2].s.Query(1, nil, func(value []byte, err error) { callback("a b")(Result{Value: value}, err) })
	c.nodes[2].s.Wait(1, 4, func(err error) { callback("")(Result{}, err) }) // beyond what is there
	c.settle()
	if reported[""] != 0 {
		t.Error("a wait ended early")
	}

	leader.s.Tick()
	c.settle()
	c.nodes[1].s.Transfer(1, 3, func(err error) {
		reported["transfer"]++
		callback("")(Result{}, err)
	}) // its no-op is entry 4
	c.settle()
	for what, want := range map[string]int{"early": 1, "a": 1, "b": 1, "a b": 1, "transfer": 1, "": 2} {
		if reported[what] != want {
			t.Errorf("%q was answered %d times, want %d", what, reported[what], want)
		}
	}
}

// TestStepperLeave: a caller that cancels is answered once, and learns whether the call had been
// accepted.
func TestStepperLeave(t *testing.T) {
	c := newStepped(t)
	leader := c.lead()
	var codes []wire.Code
	callback := func(_ Result, err error) { codes = append(codes, wire.CodeOf(err)) }
	gone := errors.New("gone")

	leader.s.Propose(1, []byte("a"), callback).Leave(gone) // before a turn has taken it
	taken := leader.s.Propose(1, []byte("b"), callback)
	leader.s.Turn()
	taken.Leave(gone)
	taken.Leave(gone)
	forwarded := c.nodes[1].s.Propose(1, []byte("c"), callback)
	forwarded.Leave(gone)
	c.nodes[1].s.Query(1, nil, func(_ []byte, err error) { callback(Result{}, err) }).Leave(gone)
	c.settle()
	want := []wire.Code{wire.CodeTimeout, wire.CodeUnknownOutcome, wire.CodeUnknownOutcome, wire.CodeTimeout}
	if !slices.Equal(codes, want) {
		t.Errorf("got %v, want %v", codes, want)
	}

	if got, _ := leader.machine.Query(nil); string(got) != "b c" {
		t.Errorf("applied %q", got)
	}
	for _, n := range c.nodes {
		if w := n.s.Engine().Stats().WaitingBytes; w != 0 {
			t.Errorf("node %d still reserves %d bytes", n.id, w)
		}
	}
}

// A drained engine has handed its leaderships over, and a killed one has answered every caller.
func TestStepperDrainsAndIsKilled(t *testing.T) {
	c := newStepped(t)
	leader := c.lead()
	var codes []wire.Code
	leader.s.Propose(1, []byte("a"), func(_ Result, err error) { codes = append(codes, wire.CodeOf(err)) })
	leader.s.Turn()
	leader.s.Drain()
	if leader.s.Drained() {
		t.Error("drained with a command under way")
	}

	for range 3 {
		c.settle()
		for _, n := range c.nodes {
			n.s.Tick()
		}
	}
	if st, _ := leader.s.Engine().GroupStatus(1); !leader.s.Drained() || st.Role == raft.Leader {
		t.Errorf("drained %v: %+v", leader.s.Drained(), st)
	}

	successor := c.nodes[statusAtNode2(c, 1).Leader-1]
	successor.s.Propose(1, []byte("b"), func(_ Result, err error) { codes = append(codes, wire.CodeOf(err)) })
	successor.s.Turn()
	if !successor.s.BeginCommit() || len(successor.s.Writing()) != 1 {
		t.Errorf("under way to the disk: %v", successor.s.Writing())
	}

	successor.s.Kill()
	other := c.nodes[1] // whose request has left for the successor
	if other == successor {
		other = c.nodes[2]
	}

	other.s.Propose(1, []byte("c"), func(_ Result, err error) { codes = append(codes, wire.CodeOf(err)) })
	other.s.Kill()
	if want := []wire.Code{0, wire.CodeUnknownOutcome, wire.CodeUnknownOutcome}; !slices.Equal(codes, want) {
		t.Errorf("got %v, want %v", codes, want)
	}
}

// statusAtNode2 is what the second node says of group id.
func statusAtNode2(c *steppedCluster, id wire.GroupID) GroupStatus {
	s, _ := c.nodes[1].s.Engine().GroupStatus(id)
	return s
}
