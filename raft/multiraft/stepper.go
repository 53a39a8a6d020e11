package multiraft

import (
	"bytes"
	"context"
	"slices"

	"flotilla/raft/wire"
)

// Stepper drives an engine step by step, for simulators. It starts no goroutine and never blocks,
// so the same steps give the same results. Each step does the work of one kind of goroutine of a
// running engine:
//
//   - Turn does the work of the workers, which run the groups' Raft cores.
//   - BeginCommit and EndCommit do the work of the log writer. A commit here is one write to the
//     log on disk. It has two steps, so that a simulator can crash the node during the write.
//   - Apply does the work of the appliers, which run the state machines.
//   - Save does the work of the goroutines that write and remove snapshots.
//
// One goroutine must make all calls, also those on the Engine. AddGroup, HandleMessages,
// HandlePeer, Watch and Status work on the Engine as usual. Methods that would block, such as
// Propose, Query and Close, have counterparts here, which return immediately and pass their result
// to a callback.
//
//	s, err := multiraft.NewStepper(cfg, forward)
//	s.Tick()
//	for s.Due() != 0 { s.Turn(); s.BeginCommit(); s.EndCommit(); s.Apply() }
type Stepper struct {
	e       *Engine
	forward Forwarder
	applier applier
	again   []bool // again[n] is true if worker n needs another turn without being woken
	// writing is true between BeginCommit and EndCommit.
	writing bool
	calls   []*Call // the calls that are not done, in the order they were made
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
	e.stepped, e.stepForward = true, forward
	e.claims.init(mix(cfg.Seed, uint64(cfg.Self), e.beacons.bootID)) // so that a run repeats
	return &Stepper{
		e:       e,
		forward: forward,
		applier: applier{e: e},
		again:   make([]bool, len(e.workers)),
	}, nil
}

// Engine returns the engine.
func (s *Stepper) Engine() *Engine { return s.e }

// Tick lets one tick pass; the next turn acts on it. Calls that have waited long enough give up or
// go on, as they do in a running engine.
func (s *Stepper) Tick() {
	s.e.tick()
	for _, c := range slices.Clone(s.calls) {
		c.tick()
	}
}

// Due returns the steps that have work to do. CommitDue stands for BeginCommit, and is not set
// while a commit is in progress. In a running engine, a signal in a wake channel wakes a goroutine.
// Here such a signal makes that goroutine's step due.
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

// Turn runs one pass of the loop of each worker that has work to do.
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

// EndCommit writes the updates to the log's store, and tells the workers whether that succeeded.
func (s *Stepper) EndCommit() {
	if s.writing {
		s.writing = false
		s.e.log.finish()
	}
}

// Writing returns the log updates of the commit in progress, or nil if there is none. A simulated
// crash at this point must keep all or none of them. The caller must not change them.
func (s *Stepper) Writing() []wire.LogUpdate {
	if !s.writing {
		return nil
	}
	return s.e.log.writing.updates
}

// Apply runs the state machine of the next group that has work for it. It returns false if there is
// no such group. Calls whose forwarded commands it has applied may end before their replies.
func (s *Stepper) Apply() bool {
	hasRun := s.e.appliers.runNext(&s.applier)
	// A callback may change s.calls, so each search begins anew.
	for {
		i := slices.IndexFunc(s.calls, (*Call).isAnswered)
		if i < 0 {
			return hasRun
		}
		s.calls[i].takeEarlyAnswer()
	}
}

// Save writes or removes the next snapshot. It returns false if there is nothing to do.
func (s *Stepper) Save() bool { return s.e.remover.run() || s.e.saver.run() }

// CreateGroup is like Engine.CreateGroup, which creates and starts a replica. It passes the result
// to onDone.
func (s *Stepper) CreateGroup(cfg GroupConfig, origin wire.Membership, onDone func(error)) {
	s.e.createGroup(cfg, origin, onDone)
}

// LayGroup is like Engine.LayGroup, which creates a group's log after the snapshot at without
// starting a replica. It passes the result to onDone.
func (s *Stepper) LayGroup(id wire.GroupID, at wire.Snapshot, onDone func(error)) {
	s.e.createLog(id, at, onDone)
}

// RemoveGroup is like Engine.RemoveGroup, but passes the result to onDone.
func (s *Stepper) RemoveGroup(id wire.GroupID, onDone func(error)) { s.e.removeGroup(id, onDone) }

// OfferSnapshot is like Engine.OfferSnapshot, but passes the result to onDone.
func (s *Stepper) OfferSnapshot(m wire.Message, onDone func(error)) { s.e.offerSnapshot(m, onDone) }

// InstallSnapshot is like Engine.InstallSnapshot, but passes the result to onDone.
func (s *Stepper) InstallSnapshot(g wire.GroupID, state wire.Snapshot, onDone func(error)) {
	s.e.installSnapshot(g, state, onDone)
}

// MakeSnapshot is like Engine.MakeSnapshot, but passes the result to onDone.
func (s *Stepper) MakeSnapshot(g wire.GroupID, onDone func(wire.Snapshot, error)) {
	s.e.makeSnapshot(g, true, onDone)
}

// Kill stops the engine as a crash would, like Engine.Kill. It also fails the calls that are left.
func (s *Stepper) Kill() {
	s.e.Kill()
	for len(s.calls) > 0 {
		s.calls[0].Leave(errStopped)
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
	s    *Stepper
	r    request
	done func(Result, error) // the caller's callback; nil once it has been called
	sent *sentRequest        // the request to another node that is in progress, or nil
}

// sentRequest is a request that a Call has given to the Forwarder.
type sentRequest struct {
	cost   int64
	cancel func() // nil until the Forwarder has returned
}

// start begins the request r, and arranges for done to be called with its result. It is the
// counterpart of the blocking Engine.do.
func (s *Stepper) start(r request, done func(Result, error)) *Call {
	c := &Call{s: s, r: r, done: done}
	s.calls = append(s.calls, c)
	c.r.callback = func(out outcome) {
		if c.done != nil && c.r.local != nil {
			c.r.handleResponse(out)
			c.proceed()
		}
	}
	// The argument nil says that the caller has not given up yet.
	c.r.begin(s.e, nil)
	c.proceed()
	return c
}

// proceed takes the request's next step. If it waits in this node, its callback or the next tick
// calls proceed again.
func (c *Call) proceed() {
	switch r := &c.r; {
	case c.done == nil || c.sent != nil || r.paused || r.local != nil:
	case r.forwardTo != wire.NoNode:
		c.forward()
	default:
		done := c.done
		c.done = nil
		c.s.calls = slices.DeleteFunc(c.s.calls, func(other *Call) bool { return other == c })
		done(r.finish())
	}
}

// tick does for c what the ticks and the reign's context do for a goroutine that waits.
func (c *Call) tick() {
	switch r := &c.r; {
	case c.done == nil:
	case r.paused:
		r.handlePauseEnd()
	case r.local != nil:
		if err := r.checkWait(); err != nil {
			r.handleCancel(err)
		}
	case c.sent != nil && r.until.Err() != nil:
		r.handleReply(Result{}, c.cancelForward(context.Cause(r.until)))
	}
	c.proceed()
}

// Leave abandons the call, as the end of its context abandons a blocking call. If the callback has
// not run yet, it runs now.
func (c *Call) Leave(cause error) {
	switch r := &c.r; {
	case c.done == nil:
		return
	case r.paused:
		r.giveUp(cause)
	case r.local != nil:
		r.handleCancel(r.local.cancel(r.group, cause))
	default:
		r.abandonForward(c.cancelForward(cause), cause)
	}
	c.proceed()
}

// forward sends the request to the node forwardTo, as Engine.forward does, but through the
// Forwarder. The reply takes the request to its next step.
func (c *Call) forward() {
	e, r := c.s.e, &c.r
	req, ready := r.forwardRequest(nil)
	if !ready {
		c.proceed()
		return
	}
	encoded, err := e.beginForward(&req)
	if err != nil {
		r.handleReply(Result{}, e.countFailure(err))
		c.proceed()
		return
	}

	// The Forwarder may reply, or call Leave, before it returns.
	sent := &sentRequest{cost: req.cost()}
	c.sent = sent
	sent.cancel = c.s.forward(r.forwardTo, encoded, func(reply []byte, err error) {
		if c.sent == sent {
			c.stopWaiting()
			r.handleReply(e.endForward(req.group, reply, err))
			c.proceed()
		}
	})
}

func (c *Call) isAnswered() bool { return c.sent != nil && len(c.r.earlyAnswer()) > 0 }

// takeEarlyAnswer ends c with the result from this node's machine. As with a Transport, the request
// goes on at the other node, and its reply is dropped.
func (c *Call) takeEarlyAnswer() {
	c.stopWaiting()
	c.r.handleEarlyAnswer()
	c.proceed()
}

// stopWaiting forgets the request to another node, and gives back what beginForward has reserved.
func (c *Call) stopWaiting() {
	cost := c.sent.cost
	c.sent = nil
	c.s.e.admission.releaseInNode(cost)
}

// cancelForward ends the wait for another node, and returns the error that a Transport would.
func (c *Call) cancelForward(cause error) *wire.Error {
	cancel := c.sent.cancel
	c.stopWaiting()
	if cancel != nil {
		cancel()
	}
	unknown := c.r.errorf(wire.CodeUnknownOutcome, "no reply in time")
	unknown.Cause = cause
	return c.s.e.countRefusal(unknown)
}

func errorOnly(done func(error)) func(Result, error) {
	return func(_ Result, err error) { done(err) }
}

func valueOnly(done func([]byte, error)) func(Result, error) {
	return func(r Result, err error) { done(r.Value, err) }
}

// Propose is like Engine.Propose, but passes the result to done.
func (s *Stepper) Propose(id wire.GroupID, data []byte, done func(Result, error)) *Call {
	return s.start(request{group: id, op: opPropose, data: bytes.Clone(data)}, done)
}

// Change is like Engine.Change, but passes the result to done.
func (s *Stepper) Change(id wire.GroupID, set wire.ChangeSet, done func(error)) *Call {
	return s.start(request{group: id, op: opChange, change: &set}, errorOnly(done))
}

// Barrier is like Engine.Barrier, but passes the error to done.
func (s *Stepper) Barrier(id wire.GroupID, done func(error)) *Call {
	return s.start(request{group: id, op: opBarrier}, errorOnly(done))
}

// Query is like Engine.Query, but passes the result to done. Where Engine.Query would ask the
// leader, it fails with CodeNotLeader.
func (s *Stepper) Query(id wire.GroupID, query []byte, done func([]byte, error)) *Call {
	return s.start(request{group: id, op: opQuery, data: query}, valueOnly(done))
}

// QueryStale is like Engine.QueryStale, but passes the result to done.
func (s *Stepper) QueryStale(id wire.GroupID, query []byte, done func([]byte, error)) *Call {
	return s.start(request{group: id, op: opQueryStale, data: query}, valueOnly(done))
}

// Transfer is like Engine.TransferLeader, but passes the result to done.
func (s *Stepper) Transfer(id wire.GroupID, to wire.NodeID, done func(error)) *Call {
	return s.start(request{group: id, op: opTransfer, target: to}, errorOnly(done))
}

// Wait calls done once group id has applied index, or with the errors of Watcher.Wait.
func (s *Stepper) Wait(id wire.GroupID, index wire.Index, done func(error)) *Call {
	w, err := s.e.Watch(id)
	if err != nil {
		done(err)
		return &Call{}
	}
	return s.start(request{group: id, g: w.g, op: opWait, index: index}, errorOnly(done))
}

// HandleForward is like Engine.HandleForward, but passes the reply to done.
func (s *Stepper) HandleForward(from wire.NodeID, encoded []byte, done func(reply []byte, err error)) *Call {
	r, err := s.e.decodeForwarded(from, encoded)
	if err != nil {
		done(nil, err)
		return &Call{}
	}
	return s.start(r, func(res Result, err error) { done(r.reply(res, err)) })
}
