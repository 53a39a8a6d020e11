package mvcc

import (
	"iter"
	"math"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

const (
	// maxFirstPassHits is how many hits the first pass over a range keeps. If there are more, the
	// keys are scanned a second time.
	maxFirstPassHits = 1024
	// hitBytes is the size of a hit in memory.
	hitBytes = 72
)

// hit is a key that a request has matched, with its version.
type hit struct {
	key []byte
	version
}

func (d *draft) checkRevision(revision int64) error {
	switch {
	case revision > d.Revision:
		return mvccwire.ErrFutureRevision
	case revision < d.Compacted:
		return mvccwire.ErrCompacted
	}
	return nil
}

// readAt returns the revision at which to read for a request that names revision. As in etcd, 0 or
// less means the current one.
func (d *draft) readAt(revision int64) (int64, error) {
	if revision <= 0 {
		return d.currentRevision(), nil
	}
	return revision, d.checkRevision(revision)
}

func (r *rangeRequest) filtered() bool { return r.minMod|r.maxMod|r.minCreate|r.maxCreate != 0 }

// ordered reports whether r names an order other than that of the keys.
func (r *rangeRequest) ordered() bool {
	return r.order == orderDescend || r.order == orderAscend && r.target != byKey
}

// admits reports whether v passes the request's filters on revisions.
func (r *rangeRequest) admits(v version) bool {
	return v.revision >= r.minMod && v.created >= r.minCreate &&
		(r.maxMod == 0 || v.revision <= r.maxMod) && (r.maxCreate == 0 || v.created <= r.maxCreate)
}

// counter counts the keys of a span. It is countKeys in a transaction, and countCached for a Range
// on its own.
type counter func(s span, revision int64) int64

// rangeKeys answers a Range. As in etcd, the count ignores the limit and the filters.
//
// A first pass counts the keys and measures the response. If the range is short, that pass has kept
// all its keys, and the response is built from them. Otherwise a second pass builds it. So the
// memory grows with the response, and not with the range.
func (d *draft) rangeKeys(r *rangeRequest, count counter) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}
	stats := d.firstPass(r, revision, count)
	defer d.keepHits(stats.hits)
	switch {
	case int64(len(stats.hits)) == stats.candidates:
		// The first pass has kept all candidates, which are the keys that pass the filters.
		err = d.appendHits(r, d.sortAndLimit(r, stats.hits))
	case r.sorts():
		err = d.sortedRange(r, &stats)
	default:
		err = d.longRange(r, &stats)
	}
	d.endRange(stats.more(r), stats.count)
	return err
}

func (d *draft) endRange(more bool, count int64) {
	d.out = appendMoreAndCount(d.out, more, count)
}

// appendMoreAndCount appends the fields of a RangeResponse that follow its pairs.
func appendMoreAndCount(b []byte, more bool, count int64) []byte {
	b = mvccwire.AppendBool(b, etcdfield.RangeResponseMore, more)
	return mvccwire.AppendInt(b, etcdfield.RangeResponseCount, count)
}

// rangeStats is the result of the first pass over a range.
//
// The candidates are the keys that pass the filters, from which the response is chosen. If the
// response is in the order of the keys, the pass stops gathering after limit+1 candidates. As in
// etcd, it also does so for a request that has a sort target, but neither a sort order nor
// a filter.
type rangeStats struct {
	revision          int64
	count, candidates int64
	hits              []hit       // the first candidates
	responseSize      encodedSize // the size of a response with the candidates up to the limit
	smallest, largest int64       // the sizes of the candidates' pairs
	keyBytes          int64       // of all candidates
}

// more reports whether the range has candidates beyond the limit.
func (stats *rangeStats) more(r *rangeRequest) bool { return r.limit > 0 && stats.candidates > r.limit }

// firstPass counts and measures a range. All of the range's work is added to d.work here, and none
// in later passes. The work decides whether a command is refused, so it must not depend on how much
// memory a replica has for those passes.
func (d *draft) firstPass(r *rangeRequest, revision int64, count counter) rangeStats {
	stats := rangeStats{revision: revision, hits: d.hits[:0], smallest: math.MaxInt64}
	if !r.keysOnly {
		stats.responseSize = noPairs
	}

	// Without a limit, or if the order is not that of the keys, any key may be in the response.
	// Otherwise, once there are enough candidates, the rest of the range is only counted.
	needsAll := r.limit <= 0 || r.ordered() || r.filtered() && r.target != byKey
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		d.noteLease(v, r.revision)
		enough := r.countOnly || !needsAll && stats.more(r)
		if enough && len(r.end) > 0 {
			stats.count += count(span{key, r.end}, revision)
			return false
		}
		stats.count++
		if !enough && r.admits(v) {
			d.addCandidate(r, &stats, hit{key, v})
		}
		return true
	})
	return stats
}

// addCandidate adds a candidate to stats.
func (d *draft) addCandidate(r *rangeRequest, stats *rangeStats, h hit) {
	stats.candidates++
	if len(stats.hits) < maxFirstPassHits {
		stats.hits = appendHit(stats.hits, h)
	}
	// A key that must be sorted costs more work, and yet more if its value is compared.
	if r.target != byKey {
		d.work += lookupSteps + boolToInt(r.target == byValue)*h.valueSteps()
	}

	size := h.size
	if r.keysOnly {
		size = int64(len(d.keyPair(r, h)))
	}

	stats.smallest = min(stats.smallest, size)
	stats.largest = max(stats.largest, size)
	stats.keyBytes += int64(len(h.key))
	switch {
	case stats.more(r): // beyond the limit, so not in the response
	case r.keysOnly:
		stats.responseSize.addField(int(size))
	default:
		stats.responseSize.addPair(size)
	}
}

// candidatesAgain scans the range again, and yields the candidates of the first pass in the order
// of their keys. It leaves d.work as it was.
func (d *draft) candidatesAgain(r *rangeRequest, stats *rangeStats) iter.Seq[hit] {
	return func(yield func(hit) bool) {
		defer func(work int64) { d.work = work }(d.work)
		left := stats.candidates
		d.eachKey(r.span, stats.revision, func(key []byte, v version) bool {
			if !r.admits(v) {
				return true
			}
			left--
			return yield(hit{key, v}) && left > 0
		})
	}
}

// longRange answers a range in the order of its keys, without gathering them.
func (d *draft) longRange(r *rangeRequest, stats *rangeStats) error {
	build, err := d.reserveResponse(stats.responseSize)
	if !build {
		return err
	}
	// The first pass has counted one candidate beyond the limit, if there is one. Leave that out.
	answered := *stats
	answered.candidates -= boolToInt(stats.more(r))
	hits := d.candidatesAgain(r, &answered)
	if !r.keysOnly {
		d.appendManyPairs(etcdfield.RangeResponseKvs, int(answered.candidates), hits, d.peekRecord)
		return nil
	}
	for h := range hits {
		d.out = mvccwire.AppendBytes(d.out, etcdfield.RangeResponseKvs, d.keyPair(r, h))
	}
	return nil
}

// appendHit is append, but doubles a full slice. For a long range, append would allocate five times
// the final size in all.
func appendHit(hits []hit, h hit) []hit {
	if len(hits) == cap(hits) {
		hits = slices.Grow(hits, len(hits)+1)
	}
	return append(hits, h)
}

// keepHits saves the memory of hits for the next range.
func (d *draft) keepHits(hits []hit) {
	clear(hits)
	d.hits = hits
}

// appendHits appends the pairs of a range.
func (d *draft) appendHits(r *rangeRequest, hits []hit) error {
	if !r.keysOnly {
		return d.appendPairs(etcdfield.RangeResponseKvs, hits)
	}
	return d.appendList(etcdfield.RangeResponseKvs, func(yield func([]byte) bool) {
		for i := range hits {
			if !yield(d.keyPair(r, hits[i])) {
				return
			}
		}
	})
}

// keyPair returns a pair without its value. It is valid until the next use of d.pair.
func (d *draft) keyPair(r *rangeRequest, h hit) []byte {
	kv := mvccwire.KeyValue{
		Key:            h.key,
		CreateRevision: h.created,
		ModRevision:    h.revision,
		Version:        h.count,
	}
	if r.target == byValue { // only then does etcd read the records, which have the lease
		kv.Lease = h.lease
	}
	d.pair = kv.Append(d.pair[:0])
	return d.pair
}
