package mvcc

import (
	"slices"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// This file serves etcd's RangeStream, which returns a range of keys in several responses, called
// chunks. It has two sides. StreamRange runs at the node that serves the client, and sends one
// query for each chunk. Each query begins after the last key of the chunk before. rangeChunk
// answers such a query at a replica. It reads from a draft, which is one goroutine's view of the
// keyspace's state, and builds the response in that draft.
//
// A pair is an encoded key and value. A hit is a key that the range has matched, together with its
// version, which is what the index knows about it, such as the size of its pair.

// chunkBytes is the size at which a chunk of a range ends.
const chunkBytes = 1 << 20

// rangeChunk answers a query for one chunk, with the first pairs of the range r, up to chunkBytes
// or the request's limit. The count in its response is the number of pairs that it returns, whereas
// an ordinary Range counts all keys in the range.
func (d *draft) rangeChunk(r *rangeRequest) error {
	revision, err := d.readAt(r.revision)
	if err != nil {
		return err
	}

	hits, size, more := d.hits[:0], int64(0), false
	d.eachKey(r.span, revision, func(key []byte, v version) bool {
		if r.keysOnly {
			size += int64(len(key)) + recordOverhead
		} else {
			size += v.size + pairFraming
		}
		// Stop before this key if the chunk is full or the limit is reached. The first key is
		// always taken, however large, so that the stream advances. A limit of 0 means no limit,
		// and never matches because hits is not empty here.
		more = len(hits) > 0 && (size > chunkBytes || int64(len(hits)) == r.limit)
		if !more {
			hits = appendHit(hits, hit{key, v})
		}
		return !more
	})
	// Build the response from the hits. Their slice is then reused by the next range.
	defer d.recycleHits(hits)
	err = d.appendHits(r, hits)
	d.endRange(more, int64(len(hits)))
	return err
}

// StreamRange serves etcd's RangeStream for the RangeRequest in message. For each chunk it calls
// query, which asks a replica, and then send. So it works on any node, and no replica holds
// resources for a slow client. All chunks are read at one revision, and a compaction past it ends
// the stream with ErrCompacted. Only the last chunk has the fields More and Count, and send should
// add a response header only to that chunk.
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
	case r.namesOtherOrder():
		return mvccwire.ErrStreamSorted
	case r.filtered():
		return mvccwire.ErrStreamFiltered
	case r.needsSort():
		// The request names no sort order, but a sort target other than the key, so it is sorted by
		// that target. A later chunk can only continue after a key, which works only in the order
		// of the keys. So send the whole answer as one chunk.
		c, err := queryChunk(&r, query)
		if err != nil {
			return err
		}
		return send(mvccwire.Answer{Revision: c.revision, Message: appendMoreAndCount(c.pairs, c.more, c.count)}, true)
	}
	return streamInChunks(r, query, send)
}

// streamInChunks sends the range r, which is in the order of its keys, chunk by chunk.
func streamInChunks(
	r rangeRequest,
	query func(query []byte) ([]byte, error),
	send func(chunk mvccwire.Answer, last bool) error,
) error {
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

		// Prepare the next query: it begins after this chunk, with the rest of the limit. If the
		// request has no limit, r.limit begins at 0 and goes negative here. So from now on it is 0
		// only if a real limit is used up.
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

// chunk is a decoded RangeResponse.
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
	if r.countOnly || r.needsSort() {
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
