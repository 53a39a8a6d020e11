package mvcc

import (
	"bytes"
	"cmp"
	"slices"

	"flotilla/mvcc/mvccwire"
)

// pairFraming bounds the tag and length before a pair in an answer.
const pairFraming = 5

// maxSortBytes bounds the values that a sort keeps in memory.
const maxSortBytes = 256 << 20

// hit is a key that a request has found.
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
		return d.now(), nil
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

// rangeKeys answers a Range. The count ignores limit and filters. With a sort target but neither order nor filter, only the first
// limit+1 keys are sorted, as in etcd.
func (d *draft) rangeKeys(r *rangeRequest) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}
	needsAll := r.limit <= 0 || r.ordered() || r.filtered() && r.target != byKey
	hits, count := d.hits[:0], int64(0)
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		enough := r.countOnly || !needsAll && int64(len(hits)) > r.limit
		if enough && len(r.end) > 0 {
			count += d.countKeys(span{key, r.end}, revision)
			return false
		}
		if count++; !enough && r.admits(v) {
			hits = appendHit(hits, hit{key, v})
		}
		return true
	})
	defer d.keepHits(hits)
	d.sort(r, hits)
	more := r.limit > 0 && int64(len(hits)) > r.limit
	if more {
		hits = hits[:r.limit]
	}
	return d.answerRange(r, hits, more, count)
}

// appendHit doubles a full slice. For a long range, append would allocate five times its final size.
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

// sort is unstable in the way of package sort, so that ties come out as in etcd.
func (d *draft) sort(r *rangeRequest, hits []hit) {
	if r.target == byKey {
		if r.order == orderDescend {
			slices.Reverse(hits)
		}
		return
	}
	for i := range hits {
		d.work += lookupSteps + flag(r.target == byValue)*hits[i].valueSteps()
	}
	// The values that do not fit in maxSortBytes are read again for each comparison.
	values, room := map[position][]byte{}, maxSortBytes
	valueOf := func(p position) []byte {
		value, known := values[p]
		if !known {
			if value = bytes.Clone(d.borrowRecord(p).decode().Value); len(value) <= room {
				values[p], room = value, room-len(value)
			}
		}
		return value
	}
	slices.SortFunc(hits, func(a, b hit) int {
		if r.order == orderDescend {
			a, b = b, a
		}
		switch r.target {
		case byVersion:
			return cmp.Compare(a.count, b.count)
		case byCreate:
			return cmp.Compare(a.created, b.created)
		case byMod:
			return cmp.Compare(a.revision, b.revision)
		}
		return bytes.Compare(valueOf(a.position), valueOf(b.position))
	})
}

func (d *draft) answerRange(r *rangeRequest, hits []hit, more bool, count int64) (err error) {
	if r.keysOnly {
		err = d.answerKeys(hits, r.target == byValue) // only then does etcd read the records, which have the lease
	} else {
		err = d.answerPairs(2, hits)
	}
	d.out = mvccwire.AppendInt(mvccwire.AppendBool(d.out, 3, more), 4, count)
	return err
}

func (d *draft) answerKeys(hits []hit, withLease bool) error {
	for _, h := range hits {
		kv := mvccwire.KeyValue{Key: h.key, CreateRevision: h.created, ModRevision: h.revision, Version: h.count}
		if withLease {
			kv.Lease = h.lease
		}
		d.pair = kv.Append(d.pair[:0])
		if d.out = mvccwire.AppendBytes(d.out, 2, d.pair); len(d.out) > d.outLimit {
			return mvccwire.ErrAnswerTooLarge
		}
	}
	return nil
}

// answerPairs appends the stored pairs of hits as a repeated field. If they are too large, it reads none.
func (d *draft) answerPairs(field int, hits []hit) error {
	size := int64(32) // for the fields that follow
	for i := range hits {
		size += hits[i].size + pairFraming
	}
	if size > int64(d.outLimit-len(d.out)) {
		return mvccwire.ErrAnswerTooLarge
	}
	d.out = slices.Grow(d.out, int(size))
	if size > chunkBytes/2 {
		d.answerManyPairs(field, hits)
		return nil
	}
	for i := range hits {
		d.out = mvccwire.AppendBytes(d.out, field, d.record(hits[i].position).pair)
	}
	return nil
}

// answerManyPairs leaves a gap for each pair, and fills the gaps in the order of the file. So it reads no part of that twice.
func (d *draft) answerManyPairs(field int, hits []hit) {
	type gap struct {
		position
		at int
	}
	gaps := make([]gap, len(hits))
	for i := range hits {
		d.out = mvccwire.AppendLength(d.out, field, int(hits[i].size))
		gaps[i] = gap{hits[i].position, len(d.out)}
		d.out = d.out[:len(d.out)+int(hits[i].size)]
	}
	slices.SortFunc(gaps, func(a, b gap) int { return cmp.Compare(a.revision, b.revision) })
	for _, g := range gaps {
		copy(d.out[g.at:], d.borrowRecord(g.position).pair)
	}
}
