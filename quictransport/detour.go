package quictransport

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/internal/sys/dnscache"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/internal/detour"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// If the path to a peer breaks, a third node carries the datagrams (package detour). This file
// tells that package who the members are, and gives it the keys and figures of their connections.

const (
	// hopLabel is the label under which TLS exports the secret of a hop (RFC 8446, section 7.5).
	hopLabel = "EXPORTER-flotilla-detour"
	// lookElsewhereInterval is how often a peer behind a detour is sought at other addresses.
	lookElsewhereInterval = 2 * time.Second
)

// Detour names a peer whose direct path is broken, and the node that carries its datagrams.
type Detour struct{ Peer, Via wire.NodeID }

// EnvelopeStats counts the envelopes in which datagrams take a detour, or search for one.
type EnvelopeStats struct {
	// Sent and Received count those of this node's own datagrams, and PassedOn those of others.
	Sent, Received, PassedOn uint64
	// Dropped counts those that were not authentic, had no way on, or found the queue full.
	Dropped uint64
}

// newHop returns the keys for the envelopes between the two ends of qc, or nil if they can have
// none.
func (t *Transport) newHop(qc *quic.Conn, dialedByUs bool) *detour.Hop {
	if !t.detours.IsAttached() {
		return nil
	}
	state := qc.ConnectionState().TLS
	secret, err := state.ExportKeyingMaterial(hopLabel, nil, detour.SecretBytes)
	if err != nil {
		return nil
	}
	// This fails only where a policy forbids the cipher.
	hop, _ := detour.NewHop([detour.SecretBytes]byte(secret), dialedByUs)
	return hop
}

// isMemberLocked reports whether the node has been told of the peer, and has not banned it. A valid
// certificate alone gives no right to a detour.
func (p *peer) isMemberLocked() bool { return p.addr != "" && p.t.banErrorLocked(p.id) == nil }

// updateDetoursLocked must be called when the peer's connection or its membership has changed.
func (p *peer) updateDetoursLocked() {
	var addr *net.UDPAddr
	if p.conn != nil && p.conn.hop != nil {
		addr, _ = p.conn.qc.RemoteAddr().(*net.UDPAddr)
	}
	switch {
	case !p.isMemberLocked():
		p.t.detours.Forget(p.id)
	case addr == nil:
		p.t.detours.Disconnected(p.id)
	default:
		p.t.detours.Connected(p.id, addr, p.conn.hop)
	}
}

// observePath passes on the figures of one tick.
func (c *conn) observePath(now clock, s quic.ConnectionStats) {
	// A frame is due every other beacon, and one that is lost takes round trips to come again.
	due := max(3*c.t.limits.Beacon, 3*c.peerBeacon(), c.t.limits.Silence/4) + 2*s.SmoothedRTT
	// A path may stop only the full packets of carriers, while the connection's small ones pass.
	waited := max(now.since(clock(c.aliveAt.Load())), c.waitedForCarriers(now))
	c.t.detours.Observe(c.peer, detour.Reading{
		Sent:           s.PacketsSent,
		Lost:           s.PacketsLost,
		Received:       s.PacketsReceived,
		RoundTrip:      s.MinRTT,
		RoundTripTicks: int(s.SmoothedRTT / c.t.limits.Beacon),
		IsStalled:      waited > due,
		IsCrowded:      c.carriers.sender.MayCauseLoss(),
	})
}

// tickDetours runs at each tick, after the connections have been checked.
func (t *Transport) tickDetours() {
	if !t.detours.IsAttached() {
		return
	}
	changes := t.detours.Tick(t.cfg.NoDetours != nil && t.cfg.NoDetours())

	t.mu.Lock()
	for _, p := range t.peers {
		p.updateDetoursLocked() // QUIC follows a peer whose address a NAT has changed
	}
	var events []Event
	for _, d := range changes {
		p := t.peers[d.Peer]
		if p == nil {
			continue
		}
		syncutil.Notify(p.wake)
		e := Event{Kind: EventDetourEnded, Peer: d.Peer, Addr: p.addr}
		if d.Via != wire.NoNode {
			e.Kind, e.Err = EventDetour, fmt.Errorf("the direct path is broken, and node %d carries the datagrams", d.Via)
		}
		events = append(events, e)
	}
	t.mu.Unlock()

	for _, e := range events {
		t.emit(e)
	}
}

// detoursInUse returns the value of Stats.Detours.
func (t *Transport) detoursInUse() (all []Detour) {
	for _, d := range t.detours.Detours() {
		all = append(all, Detour(d))
	}
	return all
}

// nextLookElsewhere returns the timer for lookElsewhere, or nil if the peer needs no detour.
func (p *peer) nextLookElsewhere() <-chan time.Time {
	if !p.t.detours.HasDetour(p.id) {
		return nil
	}
	return time.After(lookElsewhereInterval)
}

// lookElsewhere dials a peer that is reached by a detour, if its addresses no longer include that
// of the connection. A third node finds the peer by its id, so the connection may have an address
// that the peer has left, and no direct path would ever end that detour. If the peer answers, the
// connection is made anew.
func (p *peer) lookElsewhere(ctx context.Context, addr string) {
	t := p.t
	c := (*t.routes.Load())[p.id]
	if c == nil || ctx.Err() != nil || !t.detours.HasDetour(p.id) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lookElsewhereInterval)
	defer cancel()
	addrs, err := dnscache.Resolve(ctx, t.Addr(), addr)
	isInUse := func(a *net.UDPAddr) bool { return a.String() == c.qc.RemoteAddr().String() }
	if err != nil || slices.ContainsFunc(addrs, isInUse) {
		return
	}
	dial := func(ctx context.Context, to *net.UDPAddr) (*quic.Conn, error) {
		return t.qt.Dial(ctx, to, t.cfg.TLS.DialNode(pki.PeerProtocol, p.id), t.peerConfig())
	}
	qc, err := dnscache.Race(ctx, addrs, dial, closeDuplicate)
	if err != nil {
		return
	}

	c.fail(ReasonDuplicate, "the node answers directly at another address")
	<-c.ctx.Done()
	const dialedByUs = true
	if refusal := t.startConn(newConn(t, qc, p.id, dialedByUs)); refusal != nil {
		closeWithReason(qc, refusal.Reason, refusal.Text)
	}
}
