package quictransport

import (
	"errors"
	"fmt"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/internal/carrier"
)

// admit reports whether a received frame may be handled. It is called before the rest of the frame
// is decoded, and applies the epoch fence, which keeps out the messages of nodes with an outdated
// view of the cluster.
//
// Every frame has a stamp with the highest epoch that its sender has heard of. The frame is stale
// if that is below the epoch that this node has applied.
//
// A stale frame is refused with a notice, which is a small frame of the transport itself. The
// notice names the refused frame by its lane (its stream on the connection) and its sequence number
// in that lane. The notice's own stamp carries the current epoch, so the sender catches up in one
// round trip.
//
// If the stamp's epoch is implausibly high, admit returns an error, which ends the connection.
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
	// refusedSince is the time of the first refusal since a frame was last admitted, or 0 if there
	// was none. Only that first refusal emits an event. The time is at least 1, so that it differs
	// from 0.
	if c.refusedSince.CompareAndSwap(0, max(1, int64(c.t.now()))) {
		c.emit(EventStale, err)
	}

	// If the notice does not fit into the queue of the control lane, it is dropped. That is
	// harmless. The peer's next frame is refused too, and the beacon that this node sends at every
	// tick also carries the epoch.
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
		// The peer has refused one of our frames as stale. This node has already learned the peer's
		// epoch, from the stamp of this notice. Raft repeats its own messages automatically, so
		// only a forwarded request or reply is sent again below, with a new stamp.
		c.t.counters.refusalsReceived.Add(1)
		// Nodes tell each other their counts of durable log commits, to detect a data directory
		// that went back in time. The refused frame may have held this node's count. Setting
		// sentCommits to 0 has it sent again.
		c.control.sentCommits.Store(0)
		if n.Lane == framing.LaneForward && n.Index < forwardLanes {
			c.resend(&c.forward.lanes[n.Index], n.Seq)
		}
	case framing.NoticeCommits:
		// In this kind of notice, Seq is the peer's count of durable log commits. recordStart
		// stores it, so that this node can tell if the peer's data directory later goes back
		// in time.
		c.recordStart(n.Seq)
	case framing.NoticeReceived:
		c.handleReceipt(n)
		c.confirmCarried(n)
	case carrier.NoticeOffer:
		c.carriers.isOffered.Store(true)
	case noticeBeacon:
		c.handleBeaconNotice(n)
	case framing.NoticeGoodbye:
		c.t.notifyGoodbye(c)
		c.fail(ReasonShutdown, "goodbye heard")
	}
}
