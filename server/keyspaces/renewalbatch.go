package keyspaces

import (
	"time"

	"flotilla"
)

const (
	// batchWindow is the longest that a keep-alive waits for those of other keyspaces.
	batchWindow = 25 * time.Millisecond
	// minBatchKeyspaces is how many keyspaces must renew in that time for the wait to be
	// worthwhile.
	minBatchKeyspaces = 4
)

// renewalBatcher delays the keep-alives of leases, so that those of many keyspaces are sent
// together. Their calls and heartbeats then share datagrams, and the nodes wake once for all. Time
// is cut into windows of batchWindow, and a keep-alive may be held until the end of its window.
// That is harmless, because a holder renews seconds before its lease ends.
//
// There is no delay if few keyspaces have renewed in the previous window, because little would be
// saved. Nor is there one for a keyspace that has renewed in this window or the previous one. Its
// clients may be renewing in a loop, each time waiting for the answer, and would be slowed down.
type renewalBatcher struct {
	window time.Time // when the present window began
	// present and previous have the keyspaces that have renewed in this window and in the
	// one before.
	present, previous map[flotilla.GroupID]bool
}

// delay records that g has a keep-alive, and returns how long to hold it back.
func (b *renewalBatcher) delay(g flotilla.GroupID, now time.Time) time.Duration {
	if window := now.Truncate(batchWindow); !window.Equal(b.window) {
		// A new window has begun. If whole windows have passed in between, the previous one had no
		// renewals.
		b.previous = b.present
		if window.Sub(b.window) != batchWindow {
			b.previous = nil
		}
		b.window = window
		b.present = make(map[flotilla.GroupID]bool, len(b.previous))
	}
	justRenewed := b.present[g] || b.previous[g]
	b.present[g] = true
	if justRenewed || len(b.previous) < minBatchKeyspaces {
		return 0
	}
	return b.window.Add(batchWindow).Sub(now)
}
