package quictransport

import (
	"errors"
	"fmt"

	"flotilla/epoch"
	"flotilla/quictransport/framing"
)

// admit checks a frame's stamp (its sender's epochs) against the epoch fence, before the rest of
// the frame is decoded. A stale frame is refused with a notice. The notice's own stamp carries the
// current epoch, so the sender catches up in one round trip. An implausible epoch ends the
// connection.
func (c *conn) admit(s epoch.Stamp, l *laneReader) (bool, error) {
	err := c.t.cfg.Fence.Admit(s)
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
	if c.refusedSince.CompareAndSwap(0, max(1, int64(c.t.now()))) {
		c.emit(EventStale, err)
	}

	// A refusal that does not fit into the lane is dropped: the next frame is refused too, and each
	// beacon carries the epoch.
	_ = c.sendNotice(framing.Notice{
		Kind:  framing.NoticeRefused,
		Lane:  l.kind,
		Index: l.index,
		Seq:   l.seq,
	})
	return false, nil
}

// handleNotice handles a notice from the peer. Unknown kinds are ignored.
func (c *conn) handleNotice(n framing.Notice) {
	switch n.Kind {
	case framing.NoticeRefused:
		// The epoch was observed when this frame was admitted. Raft repeats its messages by itself;
		// forwards are written again, with a new stamp.
		c.t.counters.refusalsReceived.Add(1)
		c.control.sentCommits.Store(0)
		if n.Lane == framing.LaneForward {
			c.resend(n.Seq)
		}
	case framing.NoticeCommits:
		c.recordStart(n.Seq)
	case framing.NoticeGoodbye:
		c.t.notifyGoodbye(c)
		c.fail(ReasonShutdown, "goodbye heard")
	}
}
