package quictransport

import "time"

// A forward lane keeps the frames that it has written, in case the peer's fence refuses one. Later
// frames displace them, but a lane with few and large frames would hold megabytes for hours. So the
// transport's ticker drops those that can no longer be refused.
//
// Age alone does not show that, since a frame may take minutes on a thin path. A receipt does: the
// peer checks a frame as soon as it has read it. A peer that sends no receipts has its frames kept.

// refusalTime is how long a refusal may follow the receipt for its frame. Both take the control
// lane, so they are only as far apart as the peer's reader is held up between the two.
const refusalTime = 2 * time.Second

// framePosition names a frame of a lane by its number, and by the lane's count of bytes at its end.
type framePosition struct{ seq, end uint64 }

// sentExpiry follows the frames of one lane that are the next to be dropped.
//
// Invariant: dropped.seq <= due.seq. They are equal if no frames are due.
type sentExpiry struct {
	// dropped is the last frame that was dropped, and due the last of those that will be next.
	dropped, due framePosition
	// unreadAt is the last tick at which the peer was not known to have read due.
	unreadAt clock
}

// expireSent is called at each tick. For an idle lane it takes no lock.
func (set *forwardLaneSet) expireSent(now clock) {
	for i := range set.lanes {
		lane := &set.lanes[i]
		expiry := &lane.expiry
		switch {
		case lane.progress.written.Load() <= expiry.dropped.end:
			// The lane keeps nothing.
		case lane.progress.confirmed.Load() < expiry.due.end:
			expiry.unreadAt = now
		case now.since(expiry.unreadAt) >= refusalTime:
			set.mu.Lock()
			lane.sent.DropThrough(expiry.due.seq)
			*expiry = sentExpiry{dropped: expiry.due, due: lane.lastFrame, unreadAt: now}
			set.mu.Unlock()
		}
	}
}
