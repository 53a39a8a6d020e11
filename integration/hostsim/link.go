package hostsim

import (
	"time"

	"flotilla/raft/wire"
)

// link is the simulated network between two hosts. Each direction can be cut. It carries at most
// one connection.
//
// The connection does not follow a fault immediately, because real hosts take time to notice. So
// l.usable says whether a connection can be open now, and l.up says whether the hosts believe that
// it is. After each change, Sim.review schedules Sim.updateConnection. That later makes l.up match
// l.usable, and tells the engines of both hosts.
//
// forwards are the requests that one host has forwarded to the other, and transfers are the
// snapshots under way. Both end with the connection.
type link struct {
	a, b *host   // a has the lower id
	cut  [2]bool // from a to b, from b to a
	up   bool
	// conn identifies the present connection. It rises at each connect and disconnect. Frames in
	// flight on an earlier connection are lost.
	conn int
	// lastReview numbers the calls of Sim.review. Only the update that the latest call scheduled
	// runs.
	lastReview  uint32
	lastArrival [2][lanes]time.Duration // of a frame, by direction and lane
	forwards    []*forward              // in progress, oldest first
	transfers   []*transfer             // in progress, oldest first
}

// side returns the index, in cut and lastArrival, of the direction in which h sends.
func (l *link) side(h *host) int {
	if h == l.a {
		return 0
	}
	return 1
}

func (l *link) other(h *host) *host {
	if h == l.a {
		return l.b
	}
	return l.a
}

// usable reports whether a connection can be open: both hosts run and accept each other's data
// directory, and frames get through. With halfOpen, it is enough that they get through in one
// direction.
func (l *link) usable(halfOpen bool) bool {
	cut := l.cut[0] || l.cut[1]
	if halfOpen {
		cut = l.cut[0] && l.cut[1]
	}
	a, b := l.a, l.b
	bothRun := a.up && b.up && !a.paused() && !b.paused()
	// The sabotage blindGeneration is a planted bug, with which hosts accept any data directory.
	accepted := (a.acceptsHost(b) && b.acceptsHost(a)) || a.s.plan.sabotage == blindGeneration
	return bothRun && accepted && !cut
}

// acceptsHost reports whether h accepts the data directory from which peer runs.
func (h *host) acceptsHost(peer *host) bool {
	return h.accepts(peer.id, peer.catalog.Identity.Generation, peer.catalog.Registration(h.id))
}

// addHost adds a host, with a link to each earlier one.
func (s *Sim) addHost(h *host) {
	for _, o := range s.hosts {
		l := &link{a: o, b: h}
		s.links[int(o.id)*maxNodes+int(h.id)] = l
		o.links, h.links = append(o.links, l), append(h.links, l)
	}
	s.hosts = append(s.hosts, h)
}

// link returns the link between two hosts.
func (s *Sim) link(a, b wire.NodeID) *link { return s.links[min(a, b)*maxNodes+max(a, b)] }

// reviewLinks reviews all links of h, after its state has changed.
func (s *Sim) reviewLinks(h *host) {
	for _, l := range h.links {
		s.review(l)
	}
}

// review is called when a link or one of its hosts has changed. It schedules updateConnection for
// the time when the hosts would notice: after an election timeout of silence if they are connected,
// and otherwise after a redial.
func (s *Sim) review(l *link) {
	l.lastReview++
	d := between(s.rng, time.Millisecond, 250*time.Millisecond)
	if l.up {
		d = s.plan.Election
		if l.usable(s.plan.HalfOpen) {
			return // the connection still works
		}
	}
	review := l.lastReview
	s.after(d, func() {
		if l.lastReview == review {
			s.updateConnection(l)
		}
	})
}

// updateConnection opens or closes the connection to match the state of the link.
func (s *Sim) updateConnection(l *link) {
	usable := l.usable(s.plan.HalfOpen)
	switch {
	case usable && !l.up && s.handshake(l):
		l.up = true
		l.conn++
		s.stats.Connections++
		s.traceAndHash("nodes %d and %d are connected", l.a.id, l.b.id)
		s.notifyEngines(l, wire.PeerUp)
	case !usable && l.up:
		s.disconnect(l, wire.PeerDown)
	}
}

// disconnect ends the connection of l. Requests under way have an unknown outcome.
func (s *Sim) disconnect(l *link, why wire.PeerEvent) {
	if !l.up {
		return
	}
	l.up = false
	l.conn++
	s.traceAndHash("nodes %d and %d are not connected any more", l.a.id, l.b.id)
	inFlight := l.forwards
	l.forwards = nil
	for _, f := range inFlight {
		f.lost()
	}
	l.endTransfers()
	s.notifyEngines(l, why)
	s.review(l)
}

// notifyEngines tells the engine at each end of a link that the other end is up or down. runIn runs
// a function in a host's present process. It skips a host that is down, and waits for one that is
// paused.
func (s *Sim) notifyEngines(l *link, what wire.PeerEvent) {
	for _, h := range [...]*host{l.a, l.b} {
		h.runIn(h.incarnation, func() { h.engine().HandlePeer(l.other(h).id, what) })
	}
}

// detectCrash lets the peers of a crashed host notice that its port is closed, each after its own
// delay. That needs a link that is not cut, and even then happens only 600 times in a thousand.
func (s *Sim) detectCrash(h *host) {
	for _, l := range h.links {
		conn := l.conn
		if l.up && l.cut == [2]bool{} && chance(s.rng, 600) {
			s.after(between(s.rng, 0, s.plan.Election/5), func() {
				if l.conn == conn {
					s.assumeDead(l, h)
				}
			})
		}
	}
}

// falseDeath makes about half of the connected peers of a host consider it dead, whether it is
// or not.
func (s *Sim) falseDeath(h *host) {
	for _, l := range h.links {
		if l.up && chance(s.rng, 500) {
			s.assumeDead(l, h)
		}
	}
}

// assumeDead has the other end of l believe that h has died, and close the connection.
func (s *Sim) assumeDead(l *link, h *host) {
	o := l.other(h)
	s.traceAndHash("node %d considers node %d dead", o.id, h.id)
	o.runIn(o.incarnation, func() { o.engine().HandlePeer(h.id, wire.PeerDied) })
	s.disconnect(l, wire.PeerDown)
}

// sayGoodbye tells the peers of a host that it stops on purpose.
func (s *Sim) sayGoodbye(h *host) {
	for _, l := range h.links {
		if l.up {
			s.write(h, s.newFrame(h, l.other(h).id, frameGoodbye, laneControl))
		}
	}
}
