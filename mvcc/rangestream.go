package mvcc

import (
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// chunkBytes is the size at which a chunk of a range ends.
const chunkBytes = 1 << 20

// rangeChunk answers with the first pairs of a range, and does not count the others.
func (d *draft) rangeChunk(r *rangeRequest) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}

	hits, size, more := d.hits[:0], int64(0), false
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		d.noteLease(v, r.revision)
		if r.keysOnly {
			size += int64(len(key)) + recordOverhead
		} else {
			size += v.size + pairFraming
		}
		more = len(hits) > 0 && (size > chunkBytes || int64(len(hits)) == r.limit)
		if !more {
			hits = appendHit(hits, hit{key, v})
		}
		return !more
	})
	defer d.keepHits(hits)
	err = d.appendHits(r, hits)
	d.endRange(more, int64(len(hits)))
	return err
}

// StreamRange serves etcd's RangeStream for a RangeRequest. It calls query once for each chunk, so
// it works on any node, and a slow client holds no resources. All chunks are read at one revision,
// and a compaction past it ends the stream with ErrCompacted. Only the last chunk has more and
// count, and should get a header.
func StreamRange(
	message []byte,
	query func(query []byte) ([]byte, error),
	send func(chunk mvccwire.Answer, last bool) error,
) error {
	r, err := parseRange(message)
	switch {
	case err != nil:
		return err
	case r.ordered():
		return mvccwire.ErrStreamSorted
	case r.filtered():
		return mvccwire.ErrStreamFiltered
	case r.sorts():
		// A sort target without an order means ascending. A chunk can only continue after a key, so
		// this answer is not split.
		c, err := queryChunk(&r, query)
		if err != nil {
			return err
		}
		return send(mvccwire.Answer{Revision: c.revision, Message: appendMoreAndCount(c.pairs, c.more, c.count)}, true)
	}

	var firstRevision, count int64
	for {
		c, err := queryChunk(&r, query)
		if err != nil {
			return err
		}
		// Pin all later chunks to the revision of the first, unless the request names one.
		if firstRevision == 0 {
			firstRevision = c.revision
		}
		if r.revision <= 0 {
			r.revision = firstRevision
		}

		// Go on after this chunk, with the rest of the limit. A request without a limit has 0,
		// which goes negative here and so never reaches 0 again.
		count += c.count
		r.key = c.next
		r.limit -= c.count
		if c.more && r.limit != 0 {
			if err := send(mvccwire.Answer{Revision: firstRevision, Message: c.pairs}, false); err != nil {
				return err
			}
			continue
		}
		if c.more {
			// The limit is reached, but the count must cover the rest of the range too.
			r.countOnly = true
			rest, err := queryChunk(&r, query)
			if err != nil {
				return err
			}
			count += rest.count
		}
		return send(mvccwire.Answer{Revision: firstRevision, Message: appendMoreAndCount(c.pairs, c.more, count)}, true)
	}
}

// chunk is a RangeResponse, taken apart.
type chunk struct {
	revision, count int64
	more            bool
	pairs           []byte // the encoded fields
	next            []byte // the smallest key after them
}

// queryChunk asks for the next chunk of r. A count or a sorted range cannot be split, so it asks
// for those with an ordinary Range.
func queryChunk(r *rangeRequest, query func([]byte) ([]byte, error)) (c chunk, err error) {
	op := mvccwire.OpRangeChunk
	if r.countOnly || r.sorts() {
		op = mvccwire.OpRange
	}

	q := mvccwire.AppendBytes([]byte{byte(op)}, etcdfield.RangeRequestKey, r.key)
	q = mvccwire.AppendBytes(q, etcdfield.RangeRequestRangeEnd, r.end)
	q = mvccwire.AppendInt(q, etcdfield.RangeRequestLimit, max(r.limit, 0))
	q = mvccwire.AppendInt(q, etcdfield.RangeRequestRevision, r.revision)
	q = mvccwire.AppendInt(q, etcdfield.RangeRequestSortTarget, int64(r.target))
	q = mvccwire.AppendBool(q, etcdfield.RangeRequestSerializable, r.serializable)
	q = mvccwire.AppendBool(q, etcdfield.RangeRequestKeysOnly, r.keysOnly)
	b, err := query(mvccwire.AppendBool(q, etcdfield.RangeRequestCountOnly, r.countOnly))
	if err != nil {
		return c, err
	}

	a, err := mvccwire.ReadAnswer(b)
	if err != nil {
		return c, err
	}

	var last []byte
	f := mvccwire.Fields{Rest: a.Message}
	for f.Next() {
		switch f.Number {
		case etcdfield.RangeResponseKvs:
			last = f.Bytes
			// The pairs come first in the message, so they are all that has been read so far.
			c.pairs = a.Message[:len(a.Message)-len(f.Rest)]
		case etcdfield.RangeResponseMore:
			c.more = f.Int != 0
		case etcdfield.RangeResponseCount:
			c.count = f.Int
		}
	}
	if f.Err != nil {
		return c, f.Err
	}
	kv, err := mvccwire.ReadKeyValue(last)
	c.revision, c.next = a.Revision, append(slices.Clip(kv.Key), 0)
	return c, err
}
