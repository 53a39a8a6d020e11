package multiraft

import (
	"bytes"
	"slices"

	"flotilla/raft/wire"
)

// Stepper drives an engine step by step, for simulators. It starts no goroutine and never blocks,
// so the same steps give the same results. Each step does what a goroutine does in a
// running engine:
//
//   - Turn is the workers, which run the groups' Raft cores.
//   - BeginCommit and EndCommit are the log writer. They are two steps, so that a simulator can
//     crash the node during a write.
//   - Apply is the appliers, which run the state machines.
//   - Save is the goroutines that write and remove snapshots.
//
// One goroutine must make all calls, also those on the Engine. AddGroup, HandleMessages,
// HandlePeer, Watch and Status work on the Engine as usual. Methods that would block, such as
// Propose, Query and Close, have counterparts here.
//
//	s, err := multiraft.NewStepper(cfg, forward)
//	s.Tick()
//	for s.Due() != 0 { s.Turn(); s.BeginCommit(); s.EndCommit(); s.Apply() }
type Stepper struct {
	e        *Engine
	forward  Forwarder
	applier  applier
	again    []bool // by worker: it wants another turn immediately
	writing  bool
	forwards []*Call // the calls that wait for other nodes, in the order they were made
}

// Work is a set of steps.
type Work uint8

// The steps that may be due.
const (
	TurnDue Work = 1 << iota
	CommitDue
	ApplyDue
	SaveDue
)

// NewStepper returns a stepper of a new engine without groups. Requests to other nodes go through
// forward instead of cfg.Transport.Forward, which is never called.
func NewStepper(cfg Config, forward Forwarder) (*Stepper, error) {
	e, err := New(cfg)
	if err != nil {
		return nil, err
	}
	e.stepped = true
	return &Stepper{
		e:       e,
		forward: forward,
		applier: applier{e: e},
		again:   make([]bool, len(e.workers)),
	}, nil
}

// Engine returns the engine.
func (s *Stepper) Engine() *Engine { return s.e }

// Tick lets one tick pass; the next turn acts on it.
func (s *Stepper) Tick() { s.e.tick() }

// Due returns which steps have something to do now. CommitDue stands for BeginCommit, and is not
// due while a commit is in progress. A goroutine's step is due if the channel that would wake it
// holds a signal.
func (s *Stepper) Due() (due Work) {
	for n, w := range s.e.workers {
		if s.again[n] || len(w.inbox.wake) > 0 {
			due |= TurnDue
			break
		}
	}
	if !s.writing && len(s.e.log.wake) > 0 {
		due |= CommitDue
	}
	if s.e.appliers.runnable() {
		due |= ApplyDue
	}
	if s.e.saver.waiting() || s.e.remover.waiting() {
		due |= SaveDue
	}
	return due
}

// Turn has every worker with something to do turn once.
func (s *Stepper) Turn() {
	for n, w := range s.e.workers {
		select {
		case <-w.inbox.wake:
			s.again[n] = true
		default:
		}
		if s.again[n] {
			s.again[n] = w.turn()
		}
	}
}

// BeginCommit takes the queued log updates and reports whether there are any. If so, EndCommit must
// follow, and writes them.
func (s *Stepper) BeginCommit() bool {
	if s.writing {
		return false
	}
	select {
	case <-s.e.log.wake:
	default:
		return false
	}
	s.writing = s.e.log.begin()
	return s.writing
}

// EndCommit calls the store and tells the workers the outcome.
func (s *Stepper) EndCommit() {
	if s.writing {
		s.writing = false
		s.e.log.finish()
	}
}

// Writing returns the updates between BeginCommit and EndCommit, else nil. A crash now keeps all or
// none of them. Do not change them.
func (s *Stepper) Writing() []wire.LogUpdate {
	if !s.writing {
		return nil
	}
	return s.e.log.writing.updates
}

// Apply runs the machine of the next group that has something for it; false when there is none.
func (s *Stepper) Apply() bool { return s.e.appliers.runNext(&s.applier) }

// Save writes or removes the next snapshot; false when there is none.
func (s *Stepper) Save() bool { return s.e.remover.run() || s.e.saver.run() }

// CreateGroup is Engine.CreateGroup.
func (s *Stepper) CreateGroup(cfg GroupConfig, origin wire.Membership, onDone func(error)) {
	s.e.createGroup(cfg, origin, onDone)
}

// LayGroup is Engine.LayGroup.
func (s *Stepper) LayGroup(id wire.GroupID, at wire.Snapshot, onDone func(error)) {
	s.e.createLog(id, at, onDone)
}

// RemoveGroup is Engine.RemoveGroup.
func (s *Stepper) RemoveGroup(id wire.GroupID, onDone func(error)) { s.e.removeGroup(id, onDone) }

// OfferSnapshot is Engine.OfferSnapshot.
func (s *Stepper) OfferSnapshot(m wire.Message, onDone func(error)) { s.e.offerSnapshot(m, onDone) }

// InstallSnapshot is Engine.InstallSnapshot.
func (s *Stepper) InstallSnapshot(g wire.GroupID, state wire.Snapshot, onDone func(error)) {
	s.e.installSnapshot(g, state, onDone)
}

// MakeSnapshot is Engine.MakeSnapshot.
func (s *Stepper) MakeSnapshot(g wire.GroupID, onDone func(wire.Snapshot, error)) {
	s.e.makeSnapshot(g, true, onDone)
}

// Kill is Engine.Kill. It also fails the calls that wait for another node.
func (s *Stepper) Kill() {
	s.e.Kill()
	for len(s.forwards) > 0 {
		s.forwards[0].Leave(errStopped)
	}
}

// Drain starts to hand leaderships over, as Close does. To finish closing, call Kill once Drained
// is true.
func (s *Stepper) Drain() {
	s.e.closing.Store(true)
	s.e.beginDrain()
}

// Drained reports whether nothing is left to hand over or to wait for.
func (s *Stepper) Drained() bool {
	for _, w := range s.e.workers {
		select {
		case <-w.drained:
		default:
			return false
		}
	}
	return true
}

// Forwarder carries one request to Stepper.HandleForward on node to. It calls done once with the
// reply, now or later. Its errors are those of Transport.Forward. cancel may be called at any time;
// after that, calling done is optional.
type Forwarder func(to wire.NodeID, request []byte, done func(reply []byte, err error)) (cancel func())

// Call is a request in progress in a stepped engine. Its callback runs once, possibly before the
// method that made the Call returns.
type Call struct {
	s      *Stepper
	r      request
	done   func(Result, error) // nil once called
	cancel func()              // ends the forward in progress
}

// start begins a request, and has done called with its outcome. It is Engine.do with a callback.
func (s *Stepper) start(r request, done func(Result, error)) *Call {
	c := &Call{s: s, r: r, done: done}
	c.r.callback = func(out outcome) {
		if c.done != nil {
			c.r.handleResponse(out)
			c.proceed()
		}
	}
	c.r.begin(s.e, nil)
	c.proceed()
	return c
}

// proceed takes the request's next step. A request is in one of three states: it waits in this node
// (local is set), it is to be sent to another node (forwardTo is set), or it has its outcome.
func (c *Call) proceed() {
	switch {
	case c.r.local != nil: // The request waits in this node. Its callback calls proceed again.
	case c.r.forwardTo != wire.NoNode:
		c.forward()
	default:
		c.finish(c.r.out.result, c.r.out.err)
	}
}

// Leave gives up, as the end of a context does. If the callback has not run yet, it runs now.
func (c *Call) Leave(cause error) {
	switch {
	case c.done == nil:
		// The call has ended already.
	case c.r.local != nil:
		c.r.handleCancel(c.r.local.cancel(c.r.group, cause))
		c.proceed()
	default:
		// The request waits for another node.
		c.cancel()
		c.finish(Result{}, c.s.e.countFailure(&wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  c.r.group,
			Detail: "no reply in time",
			Cause:  cause,
		}))
	}
}

func (c *Call) finish(r Result, err error) {
	if done := c.done; done != nil {
		c.done = nil
		done(r, err)
	}
}

// forward sends the request to the node forwardTo, as Engine.forward does, but through the
// Forwarder. If that node answers that another one leads, the request is redirected, and proceed is
// called again.
func (c *Call) forward() {
	c.r.data = bytes.Clone(c.r.data) // a redirect needs it after the caller has reused its buffer
	e := c.s.e
	req := c.r.forwardRequest()
	redirects := c.r.redirects
	encoded, err := e.beginForward(&req)
	if err != nil {
		c.finish(Result{}, e.countFailure(err))
		return
	}

	c.s.forwards = append(c.s.forwards, c)
	// The reply and a cancellation both end the forward. Only the first of them gets true, and
	// gives back the memory that beginForward has counted for the request.
	endForward := func() (first bool) {
		at := slices.Index(c.s.forwards, c)
		if at >= 0 {
			c.s.forwards = slices.Delete(c.s.forwards, at, at+1)
			e.bytes.Add(-req.cost())
		}
		return at >= 0
	}
	// The Forwarder may call Leave before it has returned its own cancel function, so set a
	// provisional one first.
	c.cancel = func() { endForward() }
	cancel := c.s.forward(c.r.forwardTo, encoded, func(reply []byte, err error) {
		if !endForward() {
			return
		}
		if result, err := e.endForward(req.group, reply, err); c.r.redirected(err) {
			c.proceed()
		} else {
			c.finish(result, err)
		}
	})
	// If the count of redirects has changed, the Forwarder has replied before it returned, and the
	// request was redirected. c.cancel then belongs to the next forward, and must stay.
	if c.r.redirects != redirects {
		return
	}

	c.cancel = func() {
		if endForward() {
			cancel()
		}
	}
}

func errorOnly(done func(error)) func(Result, error) {
	return func(_ Result, err error) { done(err) }
}

func valueOnly(done func([]byte, error)) func(Result, error) {
	return func(r Result, err error) { done(r.Value, err) }
}

// Propose is Engine.Propose.
func (s *Stepper) Propose(id wire.GroupID, data []byte, done func(Result, error)) *Call {
	return s.start(request{group: id, op: opPropose, data: data}, done)
}

// Change is Engine.Change.
func (s *Stepper) Change(id wire.GroupID, set wire.ChangeSet, done func(error)) *Call {
	return s.start(request{group: id, op: opChange, change: &set}, errorOnly(done))
}

// Barrier is Engine.Barrier.
func (s *Stepper) Barrier(id wire.GroupID, done func(error)) *Call {
	return s.start(request{group: id, op: opBarrier}, errorOnly(done))
}

// Query is Engine.Query, always answered by the local machine.
func (s *Stepper) Query(id wire.GroupID, query []byte, done func([]byte, error)) *Call {
	return s.start(request{group: id, op: opQuery, data: query}, valueOnly(done))
}

// QueryStale is Engine.QueryStale.
func (s *Stepper) QueryStale(id wire.GroupID, query []byte, done func([]byte, error)) *Call {
	return s.start(request{group: id, op: opQueryStale, data: query}, valueOnly(done))
}

// Transfer is Engine.TransferLeader.
func (s *Stepper) Transfer(id wire.GroupID, to wire.NodeID, done func(error)) *Call {
	return s.start(request{group: id, op: opTransfer, target: to}, errorOnly(done))
}

// Wait is Watcher.Wait on group id.
func (s *Stepper) Wait(id wire.GroupID, index wire.Index, done func(error)) *Call {
	w, err := s.e.Watch(id)
	if err != nil {
		done(err)
		return &Call{}
	}
	return s.start(request{group: id, g: w.g, op: opWait, index: index}, errorOnly(done))
}

// HandleForward is Engine.HandleForward.
func (s *Stepper) HandleForward(from wire.NodeID, encoded []byte, done func(reply []byte, err error)) *Call {
	r, err := s.e.decodeForwarded(from, encoded)
	if err != nil {
		done(nil, err)
		return &Call{}
	}
	return s.start(r, func(res Result, err error) { done(r.reply(res, err)) })
}
