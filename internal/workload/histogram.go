package workload

import (
	"math/bits"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// Each doubling of a duration is divided into 2^stepBits buckets, so a quantile is less than 1%
	// too high.
	stepBits = 7
	// The buckets reach 2^rangeBits µs, which is 19 hours.
	rangeBits = 36
)

// Latency sums up the durations of Count events.
type Latency struct {
	Count               int64
	P50, P99, P999, Max time.Duration
}

// histogram counts durations in 30 KiB. It is safe for concurrent use.
//
// A duration in microseconds is shifted right until stepBits+1 bits are left. Its bucket is
// shift<<stepBits plus those bits. So short durations are exact, and the buckets get twice as wide
// with each further doubling.
type histogram struct {
	buckets [(rangeBits - stepBits + 1) << stepBits]atomic.Int64
	longest atomic.Int64
}

func (h *histogram) add(d time.Duration) {
	micros := min(max(d.Microseconds(), 0), 1<<rangeBits-1)
	shift := max(bits.Len64(uint64(micros))-stepBits-1, 0)
	syncutil.StoreMax(&h.longest, int64(d))
	h.buckets[shift<<stepBits+int(micros>>shift)].Add(1)
}

func (h *histogram) latency() Latency {
	var n int64
	for i := range h.buckets {
		n += h.buckets[i].Load()
	}
	return Latency{
		Count: n,
		P50:   h.atRank(n / 2),
		P99:   h.atRank(n * 99 / 100),
		P999:  h.atRank(n * 999 / 1000),
		Max:   time.Duration(h.longest.Load()),
	}
}

// atRank returns the duration that would have this index in a sorted list, rounded up to the end of
// its bucket.
func (h *histogram) atRank(rank int64) time.Duration {
	for i := range h.buckets {
		rank -= h.buckets[i].Load()
		if rank < 0 {
			// Undo the computation of add: recover the shift and the leading bits from the index.
			// The bucket ends just before the next value of those bits.
			shift := max(i>>stepBits-1, 0)
			micros := time.Duration(i-shift<<stepBits+1)<<shift - 1
			return min(micros*time.Microsecond, time.Duration(h.longest.Load()))
		}
	}
	return 0
}
