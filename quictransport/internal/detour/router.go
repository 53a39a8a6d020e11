package detour

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"flotilla/raft/wire"
)

const (
	// searchWidth is how many third nodes are tried in one tick.
	searchWidth = 2
	// maxDialed bounds the addresses that are remembered for a peer without a connection.
	maxDialed = 4
	// maxQueued bounds the envelopes that wait for the socket. Further ones are dropped.
	maxQueued = 1024
)

// Router knows the direct paths to the members of a node's cluster. It implements
// quicsock.Diverter, and is safe for concurrent use.
type Router struct {
	// socket takes the envelopes, and queue has those that nobody may wait for.
	socket net.PacketConn
	queue  chan addressed
	// index is replaced as a whole under mu, and is read without it.
	index atomic.Pointer[index]

	sent, passedOn, received, dropped atomic.Uint64

	mu    sync.Mutex
	now   tick
	isOff bool
	paths map[wire.NodeID]*path
}

// index finds the path that a datagram belongs to.
type index struct {
	byAddr map[netip.AddrPort]*path
	// bySource has the paths by the addresses from which their probes and echoes come.
	bySource map[netip.AddrPort]*path
	// byHop has the ids in the envelopes that arrive, and isOwnHop those in the ones that leave.
	byHop    map[uint32]pathHop
	isOwnHop map[uint32]bool
}

type pathHop struct {
	path *path
	hop  *Hop
}

// addressed is an envelope with its destination.
type addressed struct {
	envelope []byte
	to       *net.UDPAddr
}

// NewRouter returns a Router without peers. It sends nothing before Attach.
func NewRouter() *Router {
	r := &Router{paths: map[wire.NodeID]*path{}}
	r.index.Store(&index{})
	return r
}

// Attach implements quicsock.Diverter.
func (r *Router) Attach(socket net.PacketConn) {
	r.socket, r.queue = socket, make(chan addressed, maxQueued)
}

// IsAttached reports whether the node's socket can carry envelopes. If not, the Router does
// nothing.
func (r *Router) IsAttached() bool { return r.socket != nil }

// Dialing notes that a member without a connection is dialled at addr.
func (r *Router) Dialing(peer wire.NodeID, addr *net.UDPAddr) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pathTo(peer)
	if p == nil || p.hop != nil {
		return
	}
	p.addr = addr
	if key := keyOf(addr); !slices.Contains(p.dialed, key) {
		p.dialed = append(p.dialed[max(0, len(p.dialed)+1-maxDialed):], key)
		r.reindex()
	}
}

// Connected notes the connection that is in use to a member. It may be repeated.
func (r *Router) Connected(peer wire.NodeID, addr *net.UDPAddr, hop *Hop) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pathTo(peer)
	if p == nil || (p.hop == hop && keyOf(p.addr) == keyOf(addr)) {
		return
	}
	if p.hop != hop {
		p.reading, p.lossScore, p.envelopesSince = Reading{}, 0, r.now
		p.ways, p.accusedAt = comparison{}, longAgo
		if p.report.wasBridged {
			// The third node must not be stopped while the probes find out whether it is needed.
			p.accuse(r.now)
			p.ways.isBetter = true
		}
	}
	if !p.hasDetour(r.now) {
		p.heardAt = r.now
	}
	p.addr, p.hop, p.dialed = addr, hop, []netip.AddrPort{keyOf(addr)}
	r.divert(p)
	r.reindex()
}

// Disconnected notes that a member has no connection. It may be repeated.
func (r *Router) Disconnected(peer wire.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.paths[peer]; p != nil && p.hop != nil {
		p.hop, p.lostAt = nil, r.now
		p.last.forget()
		r.reindex()
	}
}

// Forget notes that a node is no member. Nothing is passed on for it, or accepted from it.
func (r *Router) Forget(peer wire.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.paths[peer]; p != nil {
		p.hop = nil // It may be the third node of another path.
		delete(r.paths, peer)
		r.reindex()
	}
}

// pathTo returns the path to a peer, which it adds if necessary, or nil if the Router is not
// attached. The caller holds mu.
func (r *Router) pathTo(peer wire.NodeID) *path {
	if r.paths[peer] == nil && r.IsAttached() {
		r.paths[peer] = newPath(peer, r.now)
	}
	return r.paths[peer]
}

// reindex replaces the index. The caller holds mu.
func (r *Router) reindex() {
	next := &index{
		byAddr:   map[netip.AddrPort]*path{},
		bySource: map[netip.AddrPort]*path{},
		byHop:    map[uint32]pathHop{},
		isOwnHop: map[uint32]bool{},
	}
	for _, p := range r.paths {
		for _, addr := range p.dialed {
			// A node that runs may have the address of one that is gone.
			if other := next.byAddr[addr]; other == nil || other.hop == nil {
				next.byAddr[addr] = p
			}
		}
		if p.hop != nil {
			next.byHop[p.hop.in.id] = pathHop{p, p.hop}
			next.isOwnHop[p.hop.out.id] = true
			next.bySource[p.source] = p
		}
	}
	r.index.Store(next)
}

func keyOf(addr *net.UDPAddr) netip.AddrPort {
	key := addr.AddrPort()
	return netip.AddrPortFrom(key.Addr().Unmap(), key.Port())
}

// Observe takes the reading of the connection to a peer. It is called before each Tick.
func (r *Router) Observe(peer wire.NodeID, reading Reading) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if p := r.paths[peer]; p != nil {
		p.observe(reading, r.now)
	}
}

// Doubt begins the search for a detour at once, because the network has refused a datagram to the
// peer. It reports whether a detour works already, which shows that the peer runs.
func (r *Router) Doubt(peer wire.NodeID) (hasDetour bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.paths[peer]
	if p == nil {
		return false
	}
	p.doubtedAt = r.now
	r.divert(p)
	// The envelopes of a peer that has died stop as well, so only the latest ones count.
	return p.hasDetour(r.now) && r.now-p.viaAt <= 1
}

// divert decides whether the datagrams to p's peer are copied. The caller holds mu.
func (r *Router) divert(p *path) {
	p.diverted.Store(!r.isOff && (p.asks(r.now) || r.now-p.askedAt <= quiet))
}

// Tick advances the time, and sends what is due. It returns the detours that have begun, changed or
// ended. With isOff, this node neither uses detours nor carries any until the next tick.
func (r *Router) Tick(isOff bool) (changes []Detour) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.now++
	r.isOff = isOff
	for _, p := range r.paths {
		p.advance(r.now)
		r.divert(p)
	}

	for _, p := range r.paths {
		switch {
		case p.hop == nil || !p.diverted.Load():
			// Only a dial is worth copying to a peer that may be dead.
		case p.hasDetour(r.now):
			r.sendProbes(p)
		default:
			r.resendLast(p)
		}
		if r.updateReport(p) {
			changes = append(changes, Detour{p.peer, p.report.via})
		}
	}
	return changes
}

// resendLast sends the last datagram again, in an envelope. The caller holds mu.
func (r *Router) resendLast(p *path) {
	p.sent++
	for _, third := range r.thirdsFor(p) {
		r.sent.Add(1)
		r.enqueue(addressed{p.last.sealNewest(third.hop, r.kindFor(p), p.peer), third.addr})
	}
}

// wakeOthers sends the last datagrams of the other connections to p's peer through the detour that
// has just begun. The caller holds mu.
func (r *Router) wakeOthers(p *path) {
	for _, envelope := range p.last.sealOthers(p.via.hop, r.kindFor(p), p.peer) {
		r.sent.Add(1)
		r.enqueue(addressed{envelope, p.via.addr})
	}
}

// kindFor returns the kind of the envelopes for p's peer. The caller holds mu.
func (r *Router) kindFor(p *path) kind {
	if p.asks(r.now) {
		return passOn | asking
	}
	return passOn
}

// thirdsFor returns the paths to the nodes that get the envelopes for p's peer in this tick. The
// caller holds mu.
func (r *Router) thirdsFor(p *path) []*path {
	if !p.hasDetour(r.now) {
		return r.search(p, func(third *path) bool { return third.canCarry(r.now) })
	}
	if !p.via.isSound() {
		return append(r.search(p, (*path).isSound), p.via)
	}
	p.searchRound = 0
	return []*path{p.via}
}

// search returns those of the suitable third nodes whose turn it is. The caller holds mu.
func (r *Router) search(p *path, isSuitable func(*path) bool) []*path {
	var thirds []*path
	for _, third := range r.paths {
		if third != p && isSuitable(third) {
			thirds = append(thirds, third)
		}
	}
	if len(thirds) <= searchWidth {
		return thirds
	}
	slices.SortFunc(thirds, func(a, b *path) int {
		return cmp.Or(cmp.Compare(a.reading.RoundTrip, b.reading.RoundTrip), cmp.Compare(a.peer, b.peer))
	})
	first := p.searchRound * searchWidth % len(thirds)
	return append(thirds, thirds...)[first:][:searchWidth]
}

// HasDetour reports whether datagrams of the peer arrive through a third node. Their address then
// says nothing about where they come from.
func (r *Router) HasDetour(peer wire.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.paths[peer]
	return p != nil && p.hasDetour(r.now)
}

// Counts are the numbers of envelopes so far. Only a third node counts probes, since it cannot tell
// them from other datagrams.
type Counts struct {
	// Sent and Received count those of this node's own datagrams, and PassedOn those of others.
	Sent, Received, PassedOn uint64
	// Dropped counts those that were not authentic, had no way on, or found the queue full.
	Dropped uint64
}

// Counts returns the present counts.
func (r *Router) Counts() Counts {
	return Counts{Sent: r.sent.Load(), Received: r.received.Load(), PassedOn: r.passedOn.Load(), Dropped: r.dropped.Load()}
}
