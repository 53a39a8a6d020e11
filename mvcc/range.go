package mvcc

import (
	"iter"
	"math"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

const (
	// maxFirstPassHits is how many hits the first pass keeps. A range with more passes over its
	// keys a second time.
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

// readAt returns the revision that a request for this one reads at.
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

func (r *rangeRequest) admits(v version) bool {
	return v.revision >= r.minMod && v.created >= r.minCreate &&
		(r.maxMod == 0 || v.revision <= r.maxMod) && (r.maxCreate == 0 || v.created <= r.maxCreate)
}

// counter is countKeys in a transaction, and countCached for a Range by itself.
type counter func(s span, revision int64) int64

// rangeKeys answers a Range. The count ignores limit and filters. Memory follows the response, not
// the range.
func (d *draft) rangeKeys(r *rangeRequest, count counter) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}
	s := d.firstPass(r, revision, count)
	defer d.keepHits(s.hits)
	switch {
	case int64(len(s.hits)) == s.candidates:
		err = d.appendHits(r, d.sortAndLimit(r, s.hits))
	case r.sorts():
		err = d.sortedRange(r, &s)
	default:
		err = d.longRange(r, &s)
	}
	d.endRange(s.more(r), s.count)
	return err
}

func (d *draft) endRange(more bool, count int64) {
	d.out = appendMoreAndCount(d.out, more, count)
}

// appendMoreAndCount appends the fields of a RangeResponse that follow its pairs.
func appendMoreAndCount(b []byte, more bool, count int64) []byte {
	return mvccwire.AppendInt(
		mvccwire.AppendBool(b, etcdfield.RangeResponseMore, more),
		etcdfield.RangeResponseCount,
		count,
	)
}

// rangeStats is what a first pass over a range finds out. The candidates are the keys among which
// the response is chosen: those that pass the filters. In the order of keys, that ends after
// limit+1 of them. As in etcd, it also does for a sort target with neither order nor filter.
type rangeStats struct {
	revision          int64
	count, candidates int64
	hits              []hit       // the first candidates
	responseSize      encodedSize // of the candidates up to the limit, as a response
	smallest, largest int64       // the sizes of the candidates' pairs
	keyBytes          int64       // of all candidates
}

func (s *rangeStats) more(r *rangeRequest) bool { return r.limit > 0 && s.candidates > r.limit }

// firstPass makes the first pass. It counts the work of the whole range here, because the count
// decides whether a command is refused, and so must not depend on how much memory a replica has for
// later passes.
func (d *draft) firstPass(r *rangeRequest, revision int64, count counter) rangeStats {
	s := rangeStats{revision: revision, hits: d.hits[:0], smallest: math.MaxInt64}
	if !r.keysOnly {
		s.responseSize = noPairs
	}

	needsAll := r.limit <= 0 || r.ordered() || r.filtered() && r.target != byKey
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		d.noteLease(v, r.revision)
		enough := r.countOnly || !needsAll && s.more(r)
		if enough && len(r.end) > 0 {
			s.count += count(span{key, r.end}, revision)
			return false
		}
		s.count++
		if !enough && r.admits(v) {
			d.addCandidate(r, &s, hit{key, v})
		}
		return true
	})
	return s
}

// addCandidate adds a candidate to s.
func (d *draft) addCandidate(r *rangeRequest, s *rangeStats, h hit) {
	s.candidates++
	if len(s.hits) < maxFirstPassHits {
		s.hits = appendHit(s.hits, h)
	}
	if r.target != byKey {
		d.work += lookupSteps + boolToInt(r.target == byValue)*h.valueSteps()
	}

	size := h.size
	if r.keysOnly {
		size = int64(len(d.keyPair(r, h)))
	}

	s.smallest = min(s.smallest, size)
	s.largest = max(s.largest, size)
	s.keyBytes = s.keyBytes + int64(len(h.key))
	switch {
	case s.more(r):
	case r.keysOnly:
		s.responseSize.addField(int(size))
	default:
		s.responseSize.addPair(size)
	}
}

// candidatesAgain yields the candidates of the first pass in the order of their keys.
func (d *draft) candidatesAgain(r *rangeRequest, s *rangeStats) iter.Seq[hit] {
	return func(yield func(hit) bool) {
		defer func(work int64) { d.work = work }(d.work)
		left := s.candidates
		d.eachKey(r.span, s.revision, func(key []byte, v version) bool {
			if !r.admits(v) {
				return true
			}
			left--
			return yield(hit{key, v}) && left > 0
		})
	}
}

// longRange answers a range in the order of its keys, without gathering them.
func (d *draft) longRange(r *rangeRequest, s *rangeStats) error {
	build, err := d.reserveResponse(s.responseSize)
	if !build {
		return err
	}
	answered := *s
	answered.candidates -= boolToInt(s.more(r))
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

// appendHit doubles a full slice. For a long range, append would allocate five times its
// final size.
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
		for i := 0; i < len(hits) && yield(d.keyPair(r, hits[i])); i++ {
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
