package hostsim

import (
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Failover is the part of a Plan that tests how a forwarded write survives the loss of its answer
// (raft/multiraft/DESIGN.md#forwarded-writes).
type Failover struct {
	// Interrupts is the rate of forwarded requests whose connection ends when they have arrived.
	Interrupts int
	// Outsiders is the rate of writes that go to a node without a replica, if their group has one.
	// If it is 0, such nodes refuse commands.
	Outsiders int
}

// drawFailover fills p.Failover with random values. It has its own random source, so that a change
// here does not alter the rest of a seed's plan.
func (p *Plan) drawFailover() {
	r := rand.New(rand.NewPCG(p.Seed, 0x2545f4914f6cdd1d))
	if !p.FaultFree && chance(r, 650) {
		p.Interrupts = 1 + r.IntN(20)
	}
	p.Outsiders = pick(r, 0, 200, 500, 800)
}

// OtherMembers tells the engine whom to ask if it has no replica of a data group.
func (p *port) OtherMembers(g wire.GroupID) []wire.NodeID {
	s := p.h.s
	if s.plan.Outsiders == 0 || g == wire.MetadataGroup || s.groupStates[g] != groupLive {
		return nil
	}
	return without(slices.Clone(s.memberships[g].Members()), p.h.id)
}

// hostFor returns the host to which c sends the next try of its operation.
func (s *Sim) hostFor(c *client) *host {
	if !c.op.kind.writesToKV() || !chance(s.rng, s.rate(s.plan.Outsiders)) {
		return s.hosts[c.home-1]
	}
	outsiders := slices.DeleteFunc(slices.Clone(s.hosts), func(h *host) bool {
		return !h.up || s.memberships[c.group].Contains(h.id)
	})
	if len(outsiders) == 0 {
		return s.hosts[c.home-1]
	}
	return pick(s.rng, outsiders...)
}

// heldRequest is a forwarded request that waits in its receiver, between the fence and the engine,
// like one whose goroutine gets no CPU. Its origin has been told that the connection has ended, and
// may propose the command again. The request is lost if the receiver's process ends.
type heldRequest struct {
	origin *host
	group  wire.GroupID
	until  release
	serve  func() // gives it to the engine
}

// release says when a heldRequest goes on. Two of the moments are those at which it can do the most
// harm, and which a random delay would rarely hit.
type release uint8

const (
	afterDelay release = iota
	// beforeNextRequest is just before the origin's next request, which is often the withdrawal.
	beforeNextRequest
	// whenLeadingAgain is when the receiver has become the group's leader in a later term.
	whenLeadingAgain
)

// interrupt ends the connection on which the request in has just arrived at h. It calls serve now,
// so that at most the reply is lost, or else holds the request back.
func (s *Sim) interrupt(h *host, in *frame, serve func()) {
	s.traceAndHash("node %d: request %d is interrupted", h.id, in.forward.id)
	if chance(s.rng, 300) {
		serve()
		s.after(between(s.rng, 0, s.plan.SyncMax), func() {
			if in.link.conn == in.conn {
				s.disconnect(in.link, wire.PeerDown)
			}
		})
		return
	}

	held := &heldRequest{
		origin: in.from,
		group:  multiraft.ForwardedTo(in.body),
		until:  pick(s.rng, afterDelay, afterDelay, beforeNextRequest, whenLeadingAgain),
		serve:  serve,
	}
	h.held = append(h.held, held)
	switch held.until {
	case afterDelay:
		h.afterInEngine(span(s.rng, time.Millisecond, 5*s.plan.Election), func() {
			s.releaseHeld(h, func(r *heldRequest) bool { return r == held })
		})
	case whenLeadingAgain:
		s.lendLeadership(h, held.group)
	}
	s.disconnect(in.link, wire.PeerDown)
}

// lendLeadership asks h to hand the leadership of g to a random member, and later to take it back.
func (s *Sim) lendLeadership(h *host, g wire.GroupID) {
	members := s.memberships[g].Members()
	if len(members) == 0 {
		return
	}
	transfer := func(to wire.NodeID) {
		if !s.heal.begun {
			s.requestTransfer(h, g, to)
		}
	}
	other := pick(s.rng, members...)
	s.later(h, func() { transfer(other) })
	h.afterInEngine(between(s.rng, 0, 3*s.plan.Election), func() { transfer(h.id) })
}

// releaseHeld gives the engine of h the held requests that are due. While the cluster heals, it
// drops them instead.
func (s *Sim) releaseHeld(h *host, isDue func(*heldRequest) bool) {
	for _, held := range slices.Clone(h.held) {
		if !isDue(held) {
			continue
		}
		h.held = without(h.held, held)
		if !s.heal.begun {
			s.stats.LateRequests++
			s.traceAndHash("node %d serves a late request of node %d", h.id, held.origin.id)
			held.serve()
		}
	}
}

// releaseBeforeRequest is called before h serves a request of origin.
func (s *Sim) releaseBeforeRequest(h, origin *host) {
	s.releaseHeld(h, func(r *heldRequest) bool { return r.until == beforeNextRequest && r.origin == origin })
}

// releaseToLeader is called when h has become the leader of g, from within its engine.
func (s *Sim) releaseToLeader(h *host, g wire.GroupID) {
	if len(h.held) == 0 {
		return
	}
	s.later(h, func() {
		s.releaseHeld(h, func(r *heldRequest) bool { return r.until == whenLeadingAgain && r.group == g })
	})
}
