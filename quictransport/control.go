package quictransport

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// minBeaconsToSkip decides whether a beacon may be skipped after other traffic. That is allowed
// only if Limits.Silence, after which a peer gives up the connection, is at least this many beacon
// intervals. Skipping a beacon can double the gap between two frames, and the peer must not take
// that gap for silence.
const minBeaconsToSkip = 5

// controlLane is the stream of a connection that carries the small and urgent frames: votes,
// heartbeats, acknowledgements, notices and beacons. A notice is a message between the two
// transports themselves. A beacon is an empty frame that shows that this node is alive.
//
// The lane has no queue of its own. A sender locks mu, encodes its frames into box, and calls
// flushControl. That stamps each frame with the node's epochs, and hands the frames to QUIC
// immediately. If QUIC's flow control does not allow that, they are dropped.
type controlLane struct {
	mu     sync.Mutex
	stream *quic.SendStream // set before the connection is known to anybody, then immutable
	box    framing.Outbox   // empty whenever mu is free
	// sentSinceBeacon says that messages were written since the last call of beacon; guarded by mu.
	sentSinceBeacon bool
	// sentCommits is the count of this node's durable log commits that was last sent to the peer,
	// or 0 if it may not have arrived. The peer remembers the count, in order to detect later that
	// this node's disk was reverted (see queueCommitCount in starts.go).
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
	lane.sentSinceBeacon = err == nil
	// On a lossy link, a few pings follow the write (tail.go), so that QUIC soon notices if the
	// write was lost.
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
	if lane.sentSinceBeacon && c.t.limits.Silence >= minBeaconsToSkip*c.t.limits.Beacon {
		lane.sentSinceBeacon = false
		return nil
	}
	c.queueCommitCount()
	lane.box.AddFrame(0, nil)
	return c.flushControl(1)
}

// ping writes an empty frame, in order to make the peer's QUIC send an acknowledgement.
func (c *conn) ping() {
	lane := &c.control
	lane.mu.Lock()
	defer lane.mu.Unlock()
	lane.box.AddFrame(0, nil)
	_ = c.flushControl(1) // if the lane is full, its frames in flight are acknowledged instead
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
