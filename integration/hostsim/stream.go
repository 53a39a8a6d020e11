package hostsim

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"flotilla/epoch"
	"flotilla/quictransport"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/courier"
)

const (
	// contextPollInterval is the longest time until a blocked sender notices that its transfer was
	// cancelled.
	contextPollInterval = 200 * time.Millisecond
	// openingWrites is how many writes a sender makes before the first chunk of a snapshot: one for
	// its request, and one for the snapshot's header.
	openingWrites = 2
)

// errStream ends a transfer whose connection has ended.
var errStream = &wire.Error{Code: wire.CodeUnreachable, Detail: "the connection has ended"}

// transfer imitates the QUIC stream of one snapshot. It is reliable and ordered while its
// connection lasts, and has no flow control. link is the simulated network between the two hosts.
//
// Each Write becomes one packet. The packet is put in the inbox of the other end immediately, which
// keeps the order. It is also sent over the link, and can be read only once it has arrived
// (arrivePacket).
//
// Each end is used by a host's courier, the product's code for sending and receiving snapshots. The
// simulation runs the courier's goroutines one at a time, as routines (see courier.go). So a Read
// or Write that has to wait suspends its routine, and a later event of the simulation resumes it.
type transfer struct {
	id               int
	link             *link
	conn             int // link.conn when the stream was opened; a reconnect changes that
	sender, receiver streamEnd
}

// streamEnd is one end of a transfer. It implements courier.Stream.
type streamEnd struct {
	t       *transfer
	peer    *streamEnd
	courier *hostCourier // nil at the receiver until the first packet arrives
	// reader is the routine that has last called Read.
	reader *routine
	inbox  []*packet // written by the peer and not yet read, including packets in flight
	writes int
	err    error // once set, all further reads and writes fail
}

// packet carries one Write, or the end of the stream if it has no bytes.
type packet struct {
	to      *streamEnd
	bytes   []byte
	stamp   epoch.Stamp // the writer's epochs at the time of the write
	arrived bool
	// read is how many of the bytes have been read.
	read int
}

// String describes the packet for the trace.
func (p *packet) String() string {
	return fmt.Sprintf("transfer %d, %d bytes", p.to.t.id, len(p.bytes))
}

// open opens a stream to a node.
func (c *hostCourier) open(ctx context.Context, to wire.NodeID) (courier.Stream, error) {
	l := c.s.link(c.h.id, to)
	if !l.up {
		return nil, errStream
	}
	c.s.transfers++
	t := &transfer{id: c.s.transfers, link: l, conn: l.conn}
	t.sender = streamEnd{t: t, peer: &t.receiver, courier: c}
	t.receiver = streamEnd{t: t, peer: &t.sender}
	l.transfers = append(l.transfers, t)
	// ctx covers only the opening. The context of the whole transfer is stored in it as a value.
	t.sender.watch(ctx.Value(sendContext{}).(context.Context))
	return &t.sender, nil
}

// watch polls ctx in simulated time, and fails the stream when ctx has ended.
func (e *streamEnd) watch(ctx context.Context) {
	e.courier.afterAtMost(contextPollInterval, func() {
		if ctx.Err() != nil {
			e.fail()
		} else if e.err == nil {
			e.watch(ctx)
		}
	})
}

func (e *streamEnd) fail() {
	e.err = errStream
	e.wake()
}

func (e *streamEnd) wake() {
	if e.reader != nil {
		e.courier.resume(e.reader)
	}
}

// endTransfers fails the streams of a connection that has ended.
func (l *link) endTransfers() {
	ended := l.transfers
	l.transfers = nil
	for _, t := range ended {
		for _, e := range []*streamEnd{&t.sender, &t.receiver} {
			if e.courier != nil {
				e.courier.afterAtMost(0, e.fail)
			}
		}
	}
}

// arrivePacket makes the packet in f readable at host h. On the first packet of a transfer, it
// starts the routine in which h's courier serves the stream.
func (s *Sim) arrivePacket(h *host, f *frame) {
	e, from := f.packet.to, f.from.id
	f.packet.arrived = true
	if e.courier == nil {
		e.courier = s.courierOf(h)
		e.courier.spawn(func() { e.courier.Serve(context.Background(), from, e) })
	}
	e.wake()
}

// Read returns bytes of the next packet. It blocks until that packet has arrived.
func (e *streamEnd) Read(b []byte) (int, error) {
	c := e.courier
	e.reader = c.current
	readable := func() bool { return e.err != nil || (len(e.inbox) > 0 && e.inbox[0].arrived) }
	hostIsAlive := c.block(readable)
	if !hostIsAlive || e.err != nil {
		return 0, errStream
	}

	p := e.inbox[0]
	if len(p.bytes) == 0 {
		return 0, io.EOF
	}
	if p.read == 0 {
		e.checkFence(p)
	}

	n := copy(b, p.bytes[p.read:])
	p.read += n
	if p.read == len(p.bytes) {
		e.inbox = e.inbox[1:]
	}
	return n, nil
}

// checkFence checks the epoch fence when the routine e.reader begins to read the packet p.
//
// A routine may read one packet from an outdated epoch, since that is how it learns of the epoch.
// It must then give up the transfer, so reading another packet is a violation. An outdated packet
// therefore only leaves an error in staleFrameErr, and the next packet reports that error.
func (e *streamEnd) checkFence(p *packet) {
	sim, host := e.courier.s, e.courier.h
	sim.failIf("fence", e.reader.staleFrameErr)

	// A packet is outdated if its writer had not heard of the reader's epoch. The sender of a
	// snapshot also needs authority: it must have applied that epoch.
	needsAuthority := e == &e.t.receiver
	fence := sim.checks.fence
	e.reader.staleFrameErr = fence.Reached(host.id, host.confirmedEpoch, p.stamp, needsAuthority)
}

// Write sends one packet. The sender's writes after the first openingWrites are the chunks and the
// trailer of the snapshot. Each of those takes simulated time, and may have a bit flipped.
func (e *streamEnd) Write(b []byte) (int, error) {
	c, s := e.courier, e.courier.s
	if c.dead || e.err != nil {
		return 0, errStream
	}

	p := &packet{to: e.peer, bytes: slices.Clone(b), stamp: c.h.fence.Stamp()}
	e.writes++
	isChunkOrTrailer := e == &e.t.sender && e.writes > openingWrites
	if isChunkOrTrailer {
		if err := e.pauseAtMost(s.plan.ChunkMax); err != nil {
			return 0, err
		}
		if chance(s.rng, s.rate(s.plan.Flips)) {
			p.bytes[s.rng.IntN(len(b))] ^= 1 << s.rng.IntN(8)
			s.stats.Flipped++
			s.tracef("%v is damaged", p)
		}
		s.stats.SnapshotBytes += int64(len(b))
	}
	e.send(p)
	return len(b), nil
}

// pauseAtMost suspends the calling routine for a random simulated time of at most d. It fails if
// the stream or the host's process has ended by then.
func (e *streamEnd) pauseAtMost(d time.Duration) error {
	return e.courier.await(d, func(resume func(error)) { resume(e.err) })
}

// send puts p on the link. It drops p if the host has stopped or lost power, or if the stream's
// connection has ended.
func (e *streamEnd) send(p *packet) {
	c, l := e.courier, e.t.link
	if c.dead || c.h.snapDisk.PowerIsCut() || !l.up || l.conn != e.t.conn {
		return // the peer will see the connection end
	}
	e.peer.inbox = append(e.peer.inbox, p)
	f := c.s.newFrame(c.h, l.other(c.h).id, framePacket, laneSnapshot)
	f.packet = p
	c.s.write(c.h, f)
}

// Close ends the stream. The peer reads what was written, then io.EOF.
func (e *streamEnd) Close() error {
	e.send(&packet{to: e.peer})
	e.err = errStream
	l := e.t.link
	// Forget the transfer once both ends are done.
	if e.peer.err != nil {
		l.transfers = without(l.transfers, e.t)
	}
	return nil
}

// Reset is the same as Close here.
func (e *streamEnd) Reset(quictransport.Reason) { _ = e.Close() }

// SetDeadline does nothing, because the courier computes its deadlines from the real clock, which
// means nothing in simulated time.
func (*streamEnd) SetDeadline(time.Time) error { return nil }

// Now gives the courier the simulated time, by which it decides how far a sender runs ahead.
func (e *streamEnd) Now() time.Time { return time.Time{}.Add(e.courier.s.now) }
