package mvcc

import (
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// This file serves etcd's RangeStream, which returns a range of keys in several responses, called
// chunks. It has two sides. StreamRange runs at the node that serves the client, and sends one
// query for each chunk. Each query begins after the last key of the chunk before. rangeChunk
// answers such a query at a replica, from a draft, which is a working copy of the keyspace's state.
//
// A pair is an encoded key and value. A hit is a key that the range has matched, with what the
// index knows about it (its version).

// chunkBytes is the size at which a chunk of a range ends.
const chunkBytes = 1 << 20

// rangeChunk answers with the first pairs of a range, up to chunkBytes or the request's limit.
// Unlike a Range, it reports as its count only the pairs that it returns.
func (d *draft) rangeChunk(r *rangeRequest) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}

	hits, size, more := d.hits[:0], int64(0), false
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		// Record whether the response depends on a key that has a lease.
		d.noteLease(v, r.revision)
		if r.keysOnly {
			size += int64(len(key)) + recordOverhead
		} else {
			size += v.size + pairFraming
		}
		// Stop before this key if the chunk is full. The first key is always taken, however large,
		// so that the stream advances. For the same reason a limit of 0, which means none, never
		// matches.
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
// and a compaction past it ends the stream with ErrCompacted. Only the last chunk has the fields
// More and Count, and send should add a response header only to that chunk.
//
// A request is refused if it names a sort order other than ascending keys, or filters by revisions.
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
		// The request names no sort order, but a sort target other than the key, so it is sorted by
		// that target. A later chunk can only continue after a key, which works only in the order
		// of the keys. So send the whole answer as one chunk.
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
	pairs           []byte // the encoded pairs, with their protobuf framing
	next            []byte // the smallest possible key after those of pairs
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
