package quictransport

import (
	"errors"
	"fmt"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
)

// admit checks a frame's stamp (its sender's epochs) against the epoch fence, before the rest of
// the frame is decoded, and reports whether the frame may be handled. An epoch counts the
// leaderships of group 0. A frame is stale if its sender has not heard of the epoch that this node
// has applied.
//
// A stale frame is refused with a notice, a small frame of the transport itself. The notice names
// the refused frame by its lane (its stream) and its number there. The notice's own stamp carries
// the current epoch, so the sender catches up in one round trip. An implausible epoch gives an
// error, which ends the connection.
func (c *conn) admit(stamp epoch.Stamp, lane *laneReader) (bool, error) {
	err := c.t.cfg.Fence.Admit(stamp)
	if err == nil {
		if c.refusedSince.Load() != 0 {
			c.refusedSince.Store(0)
		}
		return true, nil
	}
	if !errors.As(err, new(*epoch.StaleError)) {
		c.t.counters.fenceImplausible.Add(1)
		return false, fmt.Errorf("frame of node %d: %w", c.peer, err)
	}

	c.t.counters.fenceRefused.Add(1)
	// refusedSince is when the current run of refusals began, or 0 outside such a run. Only the
	// first refusal of a run emits an event.
	if c.refusedSince.CompareAndSwap(0, max(1, int64(c.t.now()))) {
		c.emit(EventStale, err)
	}

	// If the notice does not fit into the control lane, it is dropped. That is harmless: the peer's
	// next frame is refused too, and each beacon carries the epoch.
	_ = c.sendNotice(framing.Notice{
		Kind:  framing.NoticeRefused,
		Lane:  lane.kind,
		Index: lane.index,
		Seq:   lane.seq,
	})
	return false, nil
}

// handleNotice handles a notice from the peer. Unknown kinds are ignored.
func (c *conn) handleNotice(n framing.Notice) {
	switch n.Kind {
	case framing.NoticeRefused:
		// The peer has refused one of our frames as stale. This node has already observed the
		// peer's epoch, when it admitted the notice. Raft repeats its messages automatically.
		// Forwarded requests and replies are written again, with a new stamp.
		c.t.counters.refusalsReceived.Add(1)
		// Nodes tell each other their counts of durable log commits, to detect a data directory
		// that went back in time. The refused frame may have held this node's count. Setting
		// sentCommits to 0 has it sent again.
		c.control.sentCommits.Store(0)
		if n.Lane == framing.LaneForward {
			c.resend(n.Seq)
		}
	case framing.NoticeCommits:
		// In this kind of notice, Seq is the peer's count of durable log commits.
		c.recordStart(n.Seq)
	case framing.NoticeGoodbye:
		c.t.notifyGoodbye(c)
		c.fail(ReasonShutdown, "goodbye heard")
	}
}
