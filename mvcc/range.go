package mvcc

import (
	"iter"
	"math"
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// This file answers etcd's Range. A first pass counts the keys and measures the response. If
// the range is short, that pass has kept all its keys, and the response is built from them.
// Otherwise a second pass builds it. So the memory grows with the response, and not with the
// range. The file uses these words:
//   - A draft is the working copy of the keyspace's state on which a request runs. d.out is its
//     response, and d.work counts its effort, in steps.
//   - A span is a range of keys.
//   - A candidate is a key of the range that passes the request's filters.
//   - A pair is the encoded key and value, as a response has them.

const (
	// maxFirstPassHits is how many candidates the first pass keeps.
	maxFirstPassHits = 1024
	// hitBytes is the size of a hit in memory.
	hitBytes = 72
)

// hit is a key that a request has matched. The embedded type version is an entry of the keyspace's
// index. It describes one change of the key, with everything but the value. The value is in the
// change's record, which is read only when the response is built.
//
// The number that etcd calls a key's version is only one field of that type, named count.
type hit struct {
	key []byte
	version
}

// checkRevision refuses a revision that is in the future or is compacted.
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

// filtered reports whether r sets any of the four filters on revisions. 0 means not set.
func (r *rangeRequest) filtered() bool { return r.minMod|r.maxMod|r.minCreate|r.maxCreate != 0 }

// namesOtherOrder reports whether r explicitly asks for descending order, or for ascending order of
// a field other than the key. It differs from needsSort for a request that names such a field
// (r.target) but no order: that request needs a sort, yet namesOtherOrder is false.
func (r *rangeRequest) namesOtherOrder() bool {
	return r.order == orderDescend || (r.order == orderAscend && r.target != byKey)
}

// admits reports whether v passes the request's filters on revisions.
func (r *rangeRequest) admits(v version) bool {
	return v.revision >= r.minMod && v.created >= r.minCreate &&
		(r.maxMod == 0 || v.revision <= r.maxMod) && (r.maxCreate == 0 || v.created <= r.maxCreate)
}

// counter counts the keys of a span at a revision. A Range outside a transaction uses countCached,
// which takes counts that this replica has cached. A transaction uses countKeys instead. Its work
// (d.work) must be the same on all replicas, so it must not depend on one replica's cache.
type counter func(s span, revision int64) int64

// rangeKeys answers a Range. As in etcd, the count in the response ignores the limit and the
// filters.
func (d *draft) rangeKeys(r *rangeRequest, count counter) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}
	stats := d.firstPass(r, revision, count)
	defer d.recycleHits(stats.hits)
	switch {
	case int64(len(stats.hits)) == stats.candidates:
		// The first pass has kept all candidates.
		err = d.appendHits(r, d.sortAndLimit(r, stats.hits))
	case r.needsSort():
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

// rangeStats is the result of the first pass over a range. count is the number of all keys in the
// range, and candidates the number of candidates that the pass has gathered.
//
// If the response is in the order of the keys, the pass stops gathering after limit+1 candidates.
// The last of them only shows that there are more. The pass also stops there for a request that
// names a field to sort by, but neither a sort order nor a filter. With a limit of 10, only the
// first 11 keys are then sorted, and not the whole range. etcd does the same.
type rangeStats struct {
	revision          int64
	count, candidates int64
	hits              []hit       // the first candidates
	responseSize      encodedSize // the size of a response with the candidates up to the limit
	smallest, largest int64       // the sizes of the candidates' pairs, as the limit counts them
	keyBytes          int64       // the total size of the candidates' keys
}

// more reports whether the range has candidates beyond the limit.
func (stats *rangeStats) more(r *rangeRequest) bool { return r.limit > 0 && stats.candidates > r.limit }

// firstPass counts and measures a range. It adds all of the range's cost to d.work, and later
// passes add nothing. The reason is that a command with too much work is refused, and all replicas
// must agree on that. What the later passes do depends on how much memory a replica has, so their
// work could differ between the replicas.
func (d *draft) firstPass(r *rangeRequest, revision int64, count counter) rangeStats {
	stats := rangeStats{revision: revision, hits: d.hits[:0], smallest: math.MaxInt64}
	if !r.keysOnly {
		// A response with stored pairs starts at noPairs, which counts responseTail towards the
		// size limit. A response with only keys starts at zero.
		stats.responseSize = noPairs
	}

	// The pass stops early in two cases, and only counts the rest of the range: at the first key if
	// r.countOnly is set, and after limit+1 candidates unless needsAll is set. r.end is empty for a
	// single key, which has no rest.
	//
	// needsAll holds if there is no limit, or if the whole range must be sorted before the limit
	// applies. rangeStats describes the one sort that does not take the whole range.
	needsAll := r.limit <= 0 || r.namesOtherOrder() || (r.filtered() && r.target != byKey)
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		enough := r.countOnly || (!needsAll && stats.more(r))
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
	// Sorting by anything but the key costs lookupSteps for each candidate. Sorting by value adds
	// the steps for reading and comparing the value.
	if r.target != byKey {
		d.work += lookupSteps + boolToInt(r.target == byValue)*h.valueSteps()
	}

	size, counted := h.size, h.size
	if r.keysOnly {
		size, counted = d.keyPairSize(r, h)
	}

	stats.smallest = min(stats.smallest, counted)
	stats.largest = max(stats.largest, counted)
	stats.keyBytes += int64(len(h.key))
	switch {
	case stats.more(r): // beyond the limit, so not in the response
	case r.keysOnly:
		stats.responseSize.addKeyPair(size, counted)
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

// longRange answers a range in the order of its keys. It writes each pair to the response during
// the second pass, without gathering the hits first.
func (d *draft) longRange(r *rangeRequest, stats *rangeStats) error {
	build, err := d.reserveResponse(stats.responseSize)
	// If the response exceeds its limit, err is ErrAnswerTooLarge. If it gets no buffer, err is
	// nil, and reserveResponse has only counted its length, in d.skipped. The client never gets
	// that incomplete response: a query runs again or ends with ErrNoMemory (answerQuery), and a
	// command takes effect but is answered with ErrAnswerDropped.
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
	d.appendKeyPairs(hits)
	return nil
}

// appendHit is append, but doubles a full slice. append grows a large slice only by a quarter, and
// so would allocate five times the final size in all.
func appendHit(hits []hit, h hit) []hit {
	if len(hits) == cap(hits) {
		hits = slices.Grow(hits, len(hits)+1)
	}
	return append(hits, h)
}

// recycleHits clears hits, and keeps the slice for the next range to reuse.
func (d *draft) recycleHits(hits []hit) {
	clear(hits)
	d.hits = hits
}

// appendHits appends the pairs of a range.
func (d *draft) appendHits(r *rangeRequest, hits []hit) error {
	if !r.keysOnly {
		return d.appendPairs(etcdfield.RangeResponseKvs, hits)
	}
	var e encodedSize
	for _, h := range hits {
		e.addKeyPair(d.keyPairSize(r, h))
	}
	build, err := d.reserveResponse(e)
	if build {
		d.appendKeyPairs(slices.Values(hits))
	}
	return err
}

// appendKeyPairs appends the pairs of hits without their values. reserveResponse must have made
// room for them.
func (d *draft) appendKeyPairs(hits iter.Seq[hit]) {
	for h := range hits {
		d.out = mvccwire.AppendBytes(d.out, etcdfield.RangeResponseKvs, d.keyPair(h))
	}
}

// keyPair returns the pair of h without its value. The result is in the buffer d.pair, and valid
// until the next use of that.
//
// The pair has the lease, as in etcd up to 3.6. Vitess tells a lock from a file by that field.
func (d *draft) keyPair(h hit) []byte {
	kv := mvccwire.KeyValue{
		Key:            h.key,
		CreateRevision: h.created,
		ModRevision:    h.revision,
		Version:        h.count,
		Lease:          h.lease,
	}
	d.pair = kv.Append(d.pair[:0])
	return d.pair
}

// keyPairSize returns the size of h's keyPair, and how much of that counts towards the limit of the
// response. In a command, the lease counts only in a sort by value. Releases up to 0.8 leave it out
// of all other responses, and their replicas must refuse the same commands as this one.
func (d *draft) keyPairSize(r *rangeRequest, h hit) (size, counted int64) {
	size = int64(len(d.keyPair(h)))
	if d.isQuery || r.target == byValue {
		return size, size
	}
	lease := mvccwire.AppendInt(d.pair[:0], etcdfield.KeyValueLease, h.lease)
	return size, size - int64(len(lease))
}
