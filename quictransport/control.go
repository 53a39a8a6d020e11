package quictransport

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// minBeaconsToSkip is a condition for skipping beacons: Limits.Silence must be at least this many
// beacon intervals long. Skipping a beacon can double the gap between two frames, and the peer must
// not take that gap for silence.
const minBeaconsToSkip = 5

// controlLane is the stream that carries votes, heartbeats, acknowledgements, notices and beacons
// (empty frames that show that this node is alive). It has no queue of its own: a frame is stamped
// with the node's epochs and handed to QUIC immediately, or refused if the stream has no flow
// control credit.
type controlLane struct {
	mu     sync.Mutex
	stream *quic.SendStream // set before the connection is known to anybody, then immutable
	box    framing.Outbox   // empty whenever mu is free
	// used says that messages were written since the last call of beacon; guarded by mu.
	used bool
	// sentCommits is the count of this node's durable commits that was last sent to the peer (see
	// queueCommitCount). It is 0 if that notice may not have arrived.
	sentCommits atomic.Uint64
}

// sendControl writes msgs as one or few frames, all of them or none.
func (c *conn) sendControl(msgs []wire.Message) error {
	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	c.queueCommitCount()
	for i := range msgs {
		lane.box.AddMessage(&msgs[i])
	}
	err := c.flushControl(len(msgs))
	lane.used = err == nil
	c.tail.recordWrite()
	return err
}

// sendNotice writes one notice.
func (c *conn) sendNotice(n framing.Notice) error {
	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	lane.box.AddNotice(n)
	return c.flushControl(1)
}

// beacon writes an empty frame, unless messages were written since the last call and so have shown
// that this node is alive.
func (c *conn) beacon() error {
	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	if lane.used && c.t.limits.Silence >= minBeaconsToSkip*c.t.limits.Beacon {
		lane.used = false
		return nil
	}
	c.queueCommitCount()
	lane.box.AddFrame(0, nil)
	return c.flushControl(1)
}

// ping writes an empty frame.
func (c *conn) ping() {
	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	lane.box.AddFrame(0, nil)
	_ = c.flushControl(1) // a full lane has frames in flight that need an answer too
}

// flushControl hands the frames in the outbox to QUIC, which copies or refuses them without
// waiting. If they are refused, messages is added to the count of dropped messages. The lane's
// mutex is held.
func (c *conn) flushControl(messages int) error {
	lane := &c.control
	defer lane.box.Reset()
	// Complete the header of each frame in place, with the node's current epochs.
	stamp := c.t.cfg.Fence.Stamp()
	for i := range lane.box.Frames() {
		lane.box.Sealed(i, stamp)
	}

	stats := &c.t.counters.lanes[framing.LaneControl]
	err := lane.stream.TryWriteAll(lane.box.Bytes())
	switch {
	case err == nil:
		stats.sentFrames.Add(uint64(lane.box.Frames()))
		stats.sentBytes.Add(uint64(lane.box.Len()))
		return nil
	case errors.Is(err, quic.ErrWouldBlock):
		// The dropped frames may have held the commit count, so have it sent again.
		lane.sentCommits.Store(0)
		stats.dropped.Add(uint64(messages))
		return c.overloaded("control lane")
	}
	return c.unreachable()
}
