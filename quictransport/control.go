package quictransport

import (
	"errors"
	"sync"
	"sync/atomic"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
	"flotilla/raft/wire"
)

// minBeaconsToSkip is how many beacon intervals Limits.Silence must span for a beacon to be
// skipped, which can double the gap between frames.
const minBeaconsToSkip = 5

// controlLane writes votes, heartbeats, acknowledgements, notices and beacons. It has no queue of
// its own: a frame is stamped and handed to QUIC at once, or refused at once when the stream has
// no credit.
type controlLane struct {
	mu     sync.Mutex
	stream *quic.SendStream // set before the connection is known to anybody, then immutable
	box    framing.Outbox   // empty whenever mu is free
	// used says that messages were written since the last call of beacon; guarded by mu.
	used bool
	// sentCommits is the count of commits that the peer was last sent, 0 if that may not have
	// arrived.
	sentCommits atomic.Uint64
}

// sendControl writes msgs as one or few frames, all of them or none.
func (c *conn) sendControl(msgs []wire.Message) error {
	l := &c.control
	l.mu.Lock()
	defer l.mu.Unlock()
	c.queueCommitCount()
	for i := range msgs {
		l.box.AddMessage(&msgs[i])
	}
	err := c.flushControl(len(msgs))
	l.used = err == nil
	c.tail.recordWrite()
	return err
}

// sendNotice writes one notice.
func (c *conn) sendNotice(n framing.Notice) error {
	l := &c.control
	l.mu.Lock()
	defer l.mu.Unlock()
	l.box.AddNotice(n)
	return c.flushControl(1)
}

// beacon writes an empty frame, unless messages took its place since the last call.
func (c *conn) beacon() error {
	l := &c.control
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.used && c.t.limits.Silence >= minBeaconsToSkip*c.t.limits.Beacon {
		l.used = false
		return nil
	}
	c.queueCommitCount()
	l.box.AddFrame(0, nil)
	return c.flushControl(1)
}

// ping writes an empty frame.
func (c *conn) ping() {
	l := &c.control
	l.mu.Lock()
	defer l.mu.Unlock()
	l.box.AddFrame(0, nil)
	_ = c.flushControl(1) // a full lane has frames in flight that need an answer too
}

// flushControl hands what is in the outbox to QUIC; l.mu is held. QUIC copies or refuses, it does
// not wait.
func (c *conn) flushControl(messages int) error {
	l := &c.control
	defer l.box.Reset()
	stamp := c.t.cfg.Fence.Stamp()
	for i := range l.box.Frames() {
		l.box.Sealed(i, stamp)
	}

	stats := &c.t.counters.lanes[framing.LaneControl]
	err := l.stream.TryWriteAll(l.box.Bytes())
	switch {
	case err == nil:
		stats.sentFrames.Add(uint64(l.box.Frames()))
		stats.sentBytes.Add(uint64(l.box.Len()))
		return nil
	case errors.Is(err, quic.ErrWouldBlock):
		l.sentCommits.Store(0)
		stats.dropped.Add(uint64(messages))
		return c.overloaded("control lane")
	}
	return c.unreachable()
}
