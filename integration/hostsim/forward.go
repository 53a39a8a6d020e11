package hostsim

import (
	"slices"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// forward is a request that one simulated host has forwarded to another, such as a proposal for
// the leader.
//
// Two hosts are joined by a link, on which they exchange frames. l.up says that the link has a
// connection, and l.conn identifies that connection. A forward takes up to three frames: the
// request, the reply, and a cancellation if the caller gives up. Each of them points to this
// struct, in place of a request id. l.forwards lists the forwards that have no reply yet, so that
// they can be failed if the connection ends.
//
// Either host may crash and restart meanwhile. An incarnation counts a host's starts.
// h.runIn(incarnation, f) runs f only if the host has not restarted since that incarnation.
type forward struct {
	s               *Sim
	id              int
	from, to        *host
	fromIncarnation int                 // the incarnation in which the caller made the request
	toIncarnation   int                 // the incarnation in which the receiver got it
	done            func([]byte, error) // the caller's callback; nil once it has stopped waiting
	// serving is the request's call in the receiver's engine, or nil if the engine is not working
	// on it. Its method Leave tells the engine that the caller has gone.
	serving *multiraft.Call
	// proposal is the call whose command the request carries with a tag, or nil. term is the tag's.
	proposal *proposal
	term     wire.Term
}

// forward implements multiraft.Forwarder. It sends a request from the host p.h to the node to.
func (p *port) forward(to wire.NodeID, request []byte, done func([]byte, error)) (cancel func()) {
	s, l := p.h.s, p.h.s.link(p.h.id, to)
	if !l.up {
		done(nil, &wire.Error{Code: wire.CodeUnreachable})
		return func() {}
	}

	s.stats.Forwards++
	f := &forward{
		s:               s,
		id:              s.stats.Forwards,
		from:            p.h,
		to:              l.other(p.h),
		fromIncarnation: p.h.incarnation,
		done:            done,
	}
	f.proposal, f.term = p.h.taggedProposal(request)
	if f.proposal != nil {
		f.proposal.forward = f
		f.proposal.sentAgain = f.proposal.lostIn != 0
	}
	l.forwards = append(l.forwards, f)
	out := s.newFrame(p.h, to, frameRequest, laneForward)
	out.forward, out.body = f, request
	s.write(p.h, out)
	return func() { f.cancel(l) }
}

// complete gives the reply to the caller, if the caller is still waiting.
func (f *forward) complete(reply []byte, err error) {
	f.from.runIn(f.fromIncarnation, func() {
		done := f.done
		if done == nil {
			return
		}
		f.done = nil
		if f.proposal != nil && wire.CodeOf(err) == wire.CodeUnknownOutcome {
			f.proposal.lostIn = f.term
			f.proposal.sentAgain = false
		}
		done(reply, err)
	})
}

// lost ends f at both hosts, after its connection has ended.
func (f *forward) lost() {
	if call := f.serving; call != nil {
		f.serving = nil
		f.to.runIn(f.toIncarnation, func() { call.Leave(errGone) })
	}
	f.complete(nil, &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "connection ended before the reply"})
}

// cancel stops waiting for the reply, and tells the receiver.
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

// forgetForwards is called when the process of h has died. It drops the callbacks of the requests
// that h had made or was serving.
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

// arriveForward handles a request, reply or cancellation that has arrived at h.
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

// serve passes a forwarded request to h's engine, and sends the reply.
//
// The frame's stamp has the sender's epochs. The fence (AdmitAuthority) admits the request only if
// the sender has applied the current epoch. A run can plant the bug blindFence, which skips that
// refusal, to show that the fence's checker notices it.
func (s *Sim) serve(h *host, in *frame) {
	f, conn := in.forward, in.conn
	l := in.link
	reply := func(body []byte, err error) {
		f.serving = nil
		// The reply is lost if the connection on which the request came has ended, or if h is down.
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

	// Have the checker confirm that the request was rightly admitted. h.confirmedEpoch is the epoch
	// that h has applied. The argument true says that the sender must have applied that epoch too,
	// not merely heard of it.
	s.failIf("fence", s.checks.fence.Reached(h.id, h.confirmedEpoch, in.stamp, true))
	f.toIncarnation = h.incarnation
	toEngine := func() {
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

	s.releaseBeforeRequest(h, f.from)
	if chance(s.rng, s.rate(s.plan.Interrupts)) {
		s.interrupt(h, in, toEngine)
		return
	}
	toEngine()
}

// roundTripped encodes and decodes err, so that the caller sees only what would cross a real
// network.
func roundTripped(err error) *wire.Error {
	e := &wire.Error{Code: wire.CodeUnknownOutcome, Detail: err.Error()}
	if w, ok := err.(*wire.Error); ok { // the engine's errors have this type
		e = w
	}
	return wire.ReadError(wire.NewReader(wire.AppendError(nil, e)))
}
