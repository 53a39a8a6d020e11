package multiraft

import (
	"bytes"
	"slices"

	"flotilla/raft/wire"
)

// Forwarder carries one request to Stepper.HandleForward on node to. It calls done once with the reply, now or later.
// Its errors are those of Transport.Forward. cancel may be called at any time; after that, calling done is optional.
type Forwarder func(to wire.NodeID, request []byte, done func(reply []byte, err error)) (cancel func())

// Call is a request under way in a stepped engine. Its callback runs once, possibly before the method that made the Call returns.
type Call struct {
	s      *Stepper
	r      request
	done   func(Result, error) // nil once called
	cancel func()              // ends the hop under way
}

// start is Engine.do with a callback.
func (s *Stepper) start(r request, done func(Result, error)) *Call {
	c := &Call{s: s, r: r, done: done}
	c.r.tell = func(out outcome) {
		if c.done != nil {
			c.r.answered(out)
			c.proceed()
		}
	}
	c.r.begin(s.e, nil)
	c.proceed()
	return c
}

// proceed does what the state of the request asks for.
func (c *Call) proceed() {
	switch {
	case c.r.local != nil: // tell continues
	case c.r.hop != wire.NoNode:
		c.forward()
	default:
		c.finish(c.r.out.result, c.r.out.err)
	}
}

// Leave gives up, as the end of a context does. If the callback has not run yet, it runs now.
func (c *Call) Leave(cause error) {
	switch {
	case c.done == nil:
	case c.r.local != nil:
		c.r.left(c.r.local.leave(c.r.group, cause))
		c.proceed()
	default:
		c.cancel()
		c.finish(Result{}, c.s.e.failed(&wire.Error{Code: wire.CodeUnknownOutcome, Group: c.r.group, Detail: "no reply in time", Cause: cause}))
	}
}

func (c *Call) finish(r Result, err error) {
	if done := c.done; done != nil {
		c.done = nil
		done(r, err)
	}
}

// forward is Engine.forward through the Forwarder.
func (c *Call) forward() {
	c.r.data = bytes.Clone(c.r.data) // a redirect needs it after the caller has reused its buffer
	e, req, turns := c.s.e, c.r.forwardRequest(), c.r.turns
	encoded, err := e.beginForward(&req)
	if err != nil {
		c.finish(Result{}, e.failed(err))
		return
	}
	c.s.hops = append(c.s.hops, c)
	endHop := func() (first bool) {
		at := slices.Index(c.s.hops, c)
		if at >= 0 {
			c.s.hops = slices.Delete(c.s.hops, at, at+1)
			e.bytes.Add(-req.cost())
		}
		return at >= 0
	}
	c.cancel = func() { endHop() } // for a Leave from within the Forwarder
	cancel := c.s.forward(c.r.hop, encoded, func(reply []byte, err error) {
		if !endHop() {
			return
		}
		if result, err := e.endForward(req.group, reply, err); c.r.redirected(err) {
			c.proceed()
		} else {
			c.finish(result, err)
		}
	})
	if c.r.turns != turns { // the reply came at once, and the next hop has begun
		return
	}
	c.cancel = func() {
		if endHop() {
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
	r, err := s.e.forwarded(from, encoded)
	if err != nil {
		done(nil, err)
		return &Call{}
	}
	return s.start(r, func(res Result, err error) { done(r.reply(res, err)) })
}
