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

// Latency summarizes the durations of Count events, by their 50th, 99th and 99.9th percentiles and
// their maximum.
type Latency struct {
	Count               int64
	P50, P99, P999, Max time.Duration
}

// histogram counts durations in buckets, which take 30 KiB. It is safe for concurrent use.
//
// A duration in microseconds is shifted right until at most stepBits+1 bits are left. The index of
// its bucket is shift<<stepBits plus those bits. So each duration below 256 µs has a bucket of its
// own, and the buckets get twice as wide with each further doubling. For example, 1,001 µs is
// shifted by 2, which leaves 250. Its bucket is 2*128+250 = 506, which counts 1,000 to 1,003 µs.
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

// atRank returns the duration that would have the index rank in a sorted list of all durations. It
// is rounded up to the end of its bucket, but not beyond the longest duration.
func (h *histogram) atRank(rank int64) time.Duration {
	for i := range h.buckets {
		rank -= h.buckets[i].Load()
		if rank < 0 {
			// Undo the computation of add: recover the shift and the leading bits from the index.
			// The bucket ends just before the next value of those bits. Bucket 506 has the shift 2
			// and the bits 250, so it ends at 251*4-1 = 1,003 µs.
			shift := max(i>>stepBits-1, 0)
			micros := time.Duration(i-shift<<stepBits+1)<<shift - 1
			return min(micros*time.Microsecond, time.Duration(h.longest.Load()))
		}
	}
	return 0
}
