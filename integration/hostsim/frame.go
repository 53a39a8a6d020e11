package hostsim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/epoch"
	"flotilla/raft/wire"
)

// maxNodes is one more than the largest node id.
const maxNodes = 13

// frameKind says what a frame carries.
type frameKind uint8

const (
	frameMessages frameKind = iota
	frameRefused            // the notice that the fence refused a frame
	frameGoodbye
	frameRequest
	frameReply
	frameCancel
	framePacket
)

var frameNames = [...]string{frameRequest: "request", frameReply: "reply to", frameCancel: "cancel"}

// The lanes of a connection. A lane is an independent stream, for one kind of traffic.
const (
	laneControl = iota
	laneAppend
	laneForward
	laneSnapshot
	lanes
)

// frame is one write on a simulated connection between two hosts. Sim.write stamps and sends it,
// and Sim.arrive delivers it.
//
// The stamp holds the sender's epochs. The receiver's fence refuses a frame whose stamp is out of
// date, and answers with a notice. As in the product, a frame is stamped when it is written, not
// when it is queued.
//
// A link is the network between two hosts. It has at most one connection at a time, and each of its
// directions can be cut. Connections are numbered, so a frame's connection has ended if the link's
// number has moved on.
//
// The run's plan gives the rates of faults, per thousand, and s.rate turns them off once the
// cluster heals. If the plan is not Ordered, Raft messages may overtake each other. s.failIf fails
// the run if a checker returns an error. s.trace records the events of the run.
type frame struct {
	from, to *host
	kind     frameKind
	lane     int
	link     *link
	conn     int // the number of the connection
	// generation identifies the sender's data directory.
	generation wire.Generation
	// registration is what the sender's catalog says about the receiver. The receiver may learn
	// from it that the sender's catalog is newer than its own.
	registration wire.Registration
	// start identifies the sender's process, and has its count of log commits when the frame
	// was made.
	start   wire.Start
	stamp   epoch.Stamp
	msgs    []wire.Message
	refused *frame   // for frameRefused: the frame that was refused
	forward *forward // for requests, replies and cancels
	packet  *packet  // for framePacket: a part of a snapshot transfer
	body    []byte
	err     error
}

// port is the simulated transport that the engine of one process uses.
type port struct{ h *host }

// errWait is returned by Forward, and errGone ends a forwarded request whose caller has left.
var (
	errWait = errors.New("a stepped engine must not wait for its transport")
	errGone = errors.New("the caller is gone")
)

// Forward implements multiraft.Transport, but is never called. It would block, so an engine that
// the simulation runs step by step forwards requests in another way.
func (p *port) Forward(context.Context, wire.NodeID, []byte) ([]byte, error) { return nil, errWait }

// Send implements multiraft.Transport. It sends msgs, which are all for one peer and one lane, as
// one frame.
func (p *port) Send(to wire.NodeID, lane wire.Lane, msgs []wire.Message) error {
	s := p.h.s
	l := s.link(p.h.id, to)
	switch {
	case !l.up:
		return &wire.Error{Code: wire.CodeUnreachable}
	case chance(s.rng, s.rate(s.plan.Full)):
		// Pretend that the lane's queue is full.
		return &wire.Error{Code: wire.CodeOverloaded}
	}

	f := s.newFrame(p.h, to, frameMessages, laneControl)
	f.msgs = append(f.msgs, msgs...)
	for i := range msgs {
		// Check each outgoing message against the invariants. Skip beacons, which only show that
		// the node is alive, and belong to no group.
		if _, ok := msgs[i].Beacon(); ok {
			continue
		}
		s.failIf("sleep", p.h.checkNoVoteAsleep(&msgs[i]))
		s.failIf("tombstones", s.checkSent(p.h, &msgs[i]))
		s.failIf("durability", s.checks.durability.Sent(&msgs[i]))
	}
	if lane == wire.LaneAppend {
		f.lane = laneAppend
		// Let appends wait in their lane, so that they are stamped later than they were sent.
		if s.plan.QueueMax > 0 {
			p.h.after(between(s.rng, 0, s.plan.QueueMax), func() { s.write(p.h, f) })
			return nil
		}
	}
	s.write(p.h, f)
	return nil
}

// newFrame returns an empty frame for the current connection.
func (s *Sim) newFrame(from *host, to wire.NodeID, kind frameKind, lane int) *frame {
	l := s.link(from.id, to)
	return &frame{
		from:         from,
		to:           l.other(from),
		kind:         kind,
		lane:         lane,
		link:         l,
		conn:         l.conn,
		generation:   from.catalog.Identity.Generation,
		registration: from.catalog.Registration(to),
		start:        from.ownStart(),
	}
}

// write stamps a frame and sends it. The network may lose or duplicate it.
func (s *Sim) write(h *host, f *frame) {
	if f.conn != f.link.conn { // its connection has ended
		return
	}
	f.stamp = h.fence.Stamp()
	s.stats.Frames++
	// Check the stamp, unless the host was lost in a disaster and is no part of the recovered
	// cluster.
	if !h.lost() {
		s.failIf("epochs", s.checks.epochs.Stamped(h.id, f.stamp))
	}

	s.trace.words(
		uint64(f.from.id)<<32|uint64(f.to.id),
		uint64(f.kind),
		uint64(f.stamp.Observed),
		uint64(f.stamp.Applied),
	)
	for i := range f.msgs {
		s.trace.message(&f.msgs[i])
	}

	p := &s.plan
	if f.kind == frameMessages && chance(s.rng, s.rate(p.Loss)) {
		s.stats.Lost++
		s.tracef("lost %v", f)
		return
	}

	s.tracef("send %v", f)
	if f.kind == frameMessages && chance(s.rng, s.rate(p.Duplicates)) {
		duplicate := s.newFrame(h, f.to.id, f.kind, f.lane)
		duplicate.stamp = f.stamp
		duplicate.msgs = append(duplicate.msgs, f.msgs...)
		s.scheduleArrival(duplicate)
	}
	s.scheduleArrival(f)
}

// scheduleArrival chooses a random time at which f arrives, and schedules its delivery.
func (s *Sim) scheduleArrival(f *frame) {
	p := &s.plan
	at := s.now + between(s.rng, p.DelayMin, p.DelayMax)
	if chance(s.rng, s.rate(p.Late)) {
		at = s.now + between(s.rng, p.DelayMin, p.LateMax)
	}
	// Keep the frames of a lane in order: none arrives before the one that was sent before it.
	if p.Ordered || f.kind != frameMessages {
		last := &f.link.lastArrival[f.link.side(f.from)][f.lane]
		at = max(at, *last)
		*last = at
	}
	f.to.afterInAnyIncarnation(at-s.now, func() { s.arrive(f.to, f) })
}

// arrive delivers a frame. The fence checks it before its content is used.
func (s *Sim) arrive(h *host, f *frame) {
	if !s.passesNetwork(h, f) {
		return
	}
	if !h.accepts(f.from.id, f.generation, f.registration) && s.plan.sabotage != blindGeneration {
		// The sender runs from a data directory that h knows to be replaced or removed, so the
		// connection is about to be closed. The sabotage blindGeneration skips this check on
		// purpose, to prove that the checkers notice.
		s.stats.WrongGeneration++
		s.tracef("%d disowns %v", h.id, f)
		return
	}

	s.tracef("recv %v", f)
	if f.kind == framePacket {
		s.arrivePacket(h, f)
		s.scheduleDueWork(h)
		return
	}
	// Likewise, the sabotage blindFence ignores a refusal by the fence.
	if err := h.fence.Admit(f.stamp); err != nil && s.plan.sabotage != blindFence {
		s.refuse(h, f, err)
		return
	}
	s.dispatchFrame(h, f)
	s.scheduleDueWork(h)
}

// passesNetwork reports whether f reaches h now. If it does not, it is either counted as lost, or
// scheduled to arrive again.
func (s *Sim) passesNetwork(h *host, f *frame) bool {
	l := f.link
	isCut := l.cut[l.side(f.from)]
	isRaft := f.kind == frameMessages
	// In a run that is not Ordered, Raft messages may arrive even after their connection has ended.
	outlivesConn := isRaft && !s.plan.Ordered
	lostWithConn := f.conn != l.conn && !outlivesConn
	lostInCut := isCut && isRaft

	if !h.up || lostWithConn || lostInCut {
		s.stats.Lost++
		s.tracef("lost %v", f)
		return false
	}
	if isCut {
		// Any other frame is retransmitted for as long as its connection is open.
		h.afterInAnyIncarnation(between(s.rng, 10*time.Millisecond, 200*time.Millisecond), func() {
			s.arrive(h, f)
		})
		return false
	}
	return true
}

// dispatchFrame acts on the content of a frame that h's fence has admitted.
func (s *Sim) dispatchFrame(h *host, f *frame) {
	l := f.link
	switch f.kind {
	case frameMessages:
		// Check that the fence has admitted no stamp below h.confirmedEpoch, the epoch that h has
		// applied. false says that the sender need not have applied that epoch itself, since these
		// are only Raft messages.
		s.failIf("fence", s.checks.fence.Reached(h.id, h.confirmedEpoch, f.stamp, false))
		s.checkSender(h, f)
		if f.conn == l.conn {
			// Remember how far the sender has got, so that a later revert of its disk can be
			// detected.
			h.starts.Note(f.from.id, f.start)
		}
		h.engine().HandleMessages(f.from.id, f.msgs)
	case frameRefused:
		// h has learned the new epoch from the notice's stamp. If the refused frame belongs to a
		// forwarded request, send it again. Raft repeats its own messages.
		if f.refused.lane == laneForward {
			s.write(h, f.refused)
		}
	case frameGoodbye:
		s.disconnect(l, wire.PeerGoodbye)
	default:
		// The frame is a forwarded request, or its reply or cancellation.
		s.arriveForward(h, f)
	}
}

// refuse handles a frame that h's fence has refused with err. It answers with a notice, whose stamp
// tells the sender the current epoch.
func (s *Sim) refuse(h *host, f *frame, err error) {
	var stale *epoch.StaleError
	if !errors.As(err, &stale) {
		s.failIf("fence", fmt.Errorf("an honest frame is refused: %w", err))
		return
	}
	s.stats.Refused++
	s.trace.words(uint64(stale.Claimed), uint64(stale.Current))
	s.tracef("%d refuses %v: %v", h.id, f, err)
	// Send no notice on a connection that has ended, nor in answer to a notice or a goodbye.
	if f.conn != f.link.conn || f.kind == frameRefused || f.kind == frameGoodbye {
		return
	}
	notice := s.newFrame(h, f.from.id, frameRefused, laneControl)
	notice.refused = f
	s.write(h, notice)
}
