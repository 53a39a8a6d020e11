package hostsim

import (
	"slices"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// forward is a request that one simulated host has forwarded to another, such as a proposal for
// the leader.
//
// Two hosts are joined by a link, on which they exchange frames. A forward takes up to three
// frames: the request, the reply, and a cancellation if the caller gives up. Each of them points to
// this struct, in place of a request id. The link lists the forwards that have no reply yet, so
// that they can be failed if its connection ends.
//
// Either host may crash and restart meanwhile. An incarnation counts a host's starts, and runIn
// drops a callback that belongs to an earlier one.
type forward struct {
	s             *Sim
	id            int
	from, to      *host
	incarnation   int                 // the incarnation of from
	toIncarnation int                 // the incarnation of to in which it got the request
	done          func([]byte, error) // the caller's callback; nil once it has stopped waiting
	// serving is the call in the engine of to while that works on the request, and otherwise nil.
	// Its method Leave tells the engine that the caller has gone.
	serving *multiraft.Call
}

// forward implements multiraft.Forwarder.
func (p *port) forward(to wire.NodeID, request []byte, done func([]byte, error)) (cancel func()) {
	s, l := p.h.s, p.h.s.link(p.h.id, to)
	if !l.up {
		done(nil, &wire.Error{Code: wire.CodeUnreachable})
		return func() {}
	}

	s.stats.Forwards++
	f := &forward{
		s:           s,
		id:          s.stats.Forwards,
		from:        p.h,
		to:          l.other(p.h),
		incarnation: p.h.incarnation,
		done:        done,
	}
	l.forwards = append(l.forwards, f)
	out := s.newFrame(p.h, to, frameRequest, laneForward)
	out.forward, out.body = f, request
	s.write(p.h, out)
	return func() { f.cancel(l) }
}

// complete gives the reply to the caller, if the caller is still waiting.
func (f *forward) complete(reply []byte, err error) {
	f.from.runIn(f.incarnation, func() {
		if done := f.done; done != nil {
			f.done = nil
			done(reply, err)
		}
	})
}

// lost ends a request whose connection has ended, on both sides.
func (f *forward) lost() {
	if call := f.serving; call != nil {
		f.serving = nil
		f.to.runIn(f.toIncarnation, func() { call.Leave(errGone) })
	}
	f.complete(nil, &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "connection ended before the reply"})
}

// cancel gives up on a request and notifies the peer.
func (f *forward) cancel(l *link) {
	f.done = nil
	l.forget(f)
	if l.up {
		out := f.s.newFrame(f.from, f.to.id, frameCancel, laneForward)
		out.forward = f
		f.s.write(f.from, out)
	}
}

func (l *link) forget(f *forward) { l.forwards = without(l.forwards, f) }

// without removes x from list, in place.
func without[T comparable](list []T, x T) []T {
	return slices.DeleteFunc(list, func(o T) bool { return o == x })
}

// forgetForwards drops the callbacks of the requests that a dead process had made or was serving.
func (s *Sim) forgetForwards(h *host) {
	for _, l := range h.links {
		for _, f := range l.forwards {
			if f.from == h {
				f.done = nil
			} else {
				f.serving = nil
			}
		}
	}
}

// arriveForward handles a frame of a forward that has arrived at h and has passed h's checks.
func (s *Sim) arriveForward(h *host, in *frame) {
	f := in.forward
	switch in.kind {
	case frameRequest:
		s.serve(h, in)
	case frameReply:
		in.link.forget(f)
		f.complete(in.body, in.err)
	case frameCancel:
		if f.serving != nil && f.toIncarnation == h.incarnation {
			f.serving.Leave(errGone)
		}
	}
}

// serve hands a forwarded request to h's engine, and sends the reply. The frame's stamp has the
// sender's epochs, and the epoch fence admits the request only if the sender has applied the
// current epoch. The deliberate bug blindFence skips that refusal, and the fence's checker must
// then notice.
func (s *Sim) serve(h *host, in *frame) {
	f, conn := in.forward, in.conn
	l := in.link
	reply := func(body []byte, err error) {
		f.serving = nil
		// The reply is lost unless the connection of the request still exists, and h still runs.
		if !l.up || l.conn != conn || !h.up {
			return
		}
		out := s.newFrame(h, f.from.id, frameReply, laneForward)
		out.forward, out.body = f, body
		if err != nil {
			out.body, out.err = nil, roundTripped(err)
		}
		s.write(h, out)
	}
	if err := h.fence.AdmitAuthority(in.stamp); err != nil && s.plan.sabotage != blindFence {
		reply(nil, &wire.Error{Code: wire.CodeStaleEpoch, Detail: err.Error()})
		return
	}

	// Have the checker confirm that the request was rightly admitted. true says that the sender
	// must have applied the epoch, not merely heard of it.
	s.failIf("fence", s.checks.fence.Reached(h.id, h.known, in.stamp, true))
	f.toIncarnation = h.incarnation
	// The engine may answer before HandleForward returns. There is then no call to record.
	answered := false
	call := h.stepper.HandleForward(f.from.id, in.body, func(body []byte, err error) {
		answered = true
		reply(body, err)
	})
	if !answered {
		f.serving = call
	}
}

// roundTripped returns err after a round trip through the wire encoding.
func roundTripped(err error) *wire.Error {
	e := &wire.Error{Code: wire.CodeUnknownOutcome, Detail: err.Error()}
	if w, ok := err.(*wire.Error); ok { // true of the engine's errors
		e = w
	}
	return wire.ReadError(wire.NewReader(wire.AppendError(nil, e)))
}
