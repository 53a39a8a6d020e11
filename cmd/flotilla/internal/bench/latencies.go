package bench

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// latencies counts how often each duration occurred, to the microsecond. A list of all would fill
// the memory in a run of hours.
type latencies struct {
	mu     sync.Mutex
	counts map[time.Duration]uint64
	total  uint64
}

func (l *latencies) add(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.counts == nil {
		l.counts = make(map[time.Duration]uint64)
	}
	l.counts[d.Truncate(time.Microsecond)]++
	l.total++
}

// quantile returns the duration that a share q of all does not exceed, or 0 if there are none. Call
// it after the last add.
func (l *latencies) quantile(q float64) (d time.Duration) {
	var seen uint64
	for _, d = range slices.Sorted(maps.Keys(l.counts)) {
		seen += l.counts[d]
		if float64(seen) > q*float64(l.total) {
			break
		}
	}
	return d
}
