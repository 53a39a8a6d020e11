package revisions

import (
	"time"

	"flotilla/raft/wire"
)

// Leap chooses the group ids and log indexes with which a restored cluster continues. Like
// revisions, they must differ from all that the lost cluster has used, and from those of any other
// cluster that was restored from it. Nothing records those, so they come from the clock too.
//
// This clock counts microseconds. A slower one would give shorter numbers, but a recovery of group
// 0 skips a million ids at once, and a log can take more than 100,000 entries per second.
type Leap struct {
	// At is a time after the lost cluster has stopped.
	At time.Time
	// Saved is when the state was saved, or zero if that is not known.
	Saved time.Time
}

// LatestLeap is the latest Leap.At. Up to then the numbers stay below 2^53, so that readers of JSON
// and metrics get them exactly.
var LatestLeap = time.Date(2250, time.January, 1, 0, 0, 0, 0, time.UTC)

// GroupID returns the first id that the restored cluster may pick. next is the id that the saved
// cluster would have picked next. The result has 14 digits until 2028, and 15 until 2056.
func (l Leap) GroupID(next wire.GroupID) wire.GroupID {
	clock := l.At.Sub(origin).Microseconds()
	if clock < safetyMargin { // The clock is wrong or simulated. The ids must still rise with it.
		clock = l.At.UnixMicro()
	}
	return wire.GroupID(l.above(uint64(next), clock))
}

// Index returns the index after which a restored group's log begins. saved is the index of its
// saved state.
func (l Leap) Index(saved wire.Index) wire.Index {
	return wire.Index(l.above(uint64(saved), l.At.UnixMicro()))
}

// above returns clock, unless known is ahead of it, as after a restore with a time in the future.
// The result then follows the time since the save, so that two restores of one state still differ.
func (l Leap) above(known uint64, clock int64) uint64 {
	if clock > 0 && known < uint64(clock) {
		return uint64(clock)
	}
	since := l.Saved
	if since.IsZero() {
		since = origin
	}
	return known + safetyMargin + uint64(max(l.At.Sub(since).Microseconds(), 0))
}
