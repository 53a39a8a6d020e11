package quictransport

import (
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

// QUIC sees that a packet is lost once a later one is acknowledged, which takes a round trip. But
// Raft writes in short bursts and then waits. If the last packet of a burst is lost, no later one
// comes, and QUIC waits for its probe timeout of over 25 ms. So on a link that has lately lost
// packets or signalled congestion, each burst is followed by a tail of empty frames. Other links
// carry no tails.

const (
	// tailFrames is how many empty frames follow a burst. The first, or its acknowledgement, may be
	// lost too.
	tailFrames = 2
	// tailDelay is the delay before each of them. A further write within it makes the frame
	// unnecessary.
	tailDelay = time.Millisecond
	// lossyPeriod is for how long a link counts as lossy after its last loss.
	lossyPeriod = 5 * time.Second
)

// tail is a connection's state for sending empty frames after its bursts.
type tail struct {
	lossy atomic.Bool
	// wrote is signalled after a write to a lossy link.
	wrote chan struct{}
	// lost is QUIC's count of lost packets, and lostAt when that last changed. Both belong to the
	// transport's ticker.
	lost   uint64
	lostAt clock
}

// updateLossy decides at each tick whether the link counts as lossy. QUIC counts only the losses
// that a later packet has revealed, so the first loss that is noticed lies within a burst. From
// then on the empty frames reveal losses at the end of a burst too.
func (t *tail) updateLossy(now clock, lost uint64) {
	if lost != t.lost {
		t.lost, t.lostAt = lost, now
	}
	t.lossy.Store(t.lostAt != never && now.since(t.lostAt) < lossyPeriod)
}

// recordWrite must be called after each write of data that the peer waits for.
func (t *tail) recordWrite() {
	if t.lossy.Load() {
		syncutil.Notify(t.wrote)
	}
}

// writeTails is the goroutine that sends the empty frames.
func (c *conn) writeTails() {
	for c.await(c.tail.wrote) {
		// Send a frame after each tailDelay. A new write in between begins the tail again.
		for left := tailFrames; left > 0 && syncutil.Sleep(c.ctx, tailDelay) == nil; {
			select {
			case <-c.tail.wrote:
				left = tailFrames
			default:
				c.ping()
				left--
			}
		}
	}
}
