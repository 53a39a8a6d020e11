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
	syncutil.StoreMax(&h.longest, int64(d))
	h.buckets[bucketOf(d)].Add(1)
}

// bucketOf returns the index of the bucket that counts d.
func bucketOf(d time.Duration) int {
	micros := min(max(d.Microseconds(), 0), 1<<rangeBits-1)
	shift := max(bits.Len64(uint64(micros))-stepBits-1, 0)
	leadingBits := int(micros >> shift)
	return shift<<stepBits + leadingBits
}

// bucketEnd returns the longest duration, in whole microseconds, that a bucket counts. For example,
// bucket 506 has the shift 2 and the leading bits 250, so it ends at 251*4-1 = 1,003 µs.
func bucketEnd(index int) time.Duration {
	shift := max(index>>stepBits-1, 0)
	leadingBits := int64(index - shift<<stepBits)
	nextBucketBegins := (leadingBits + 1) << shift
	return time.Duration(nextBucketBegins-1) * time.Microsecond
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
			return min(bucketEnd(i), time.Duration(h.longest.Load()))
		}
	}
	return 0
}
