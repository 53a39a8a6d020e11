package keyspaces

import (
	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
)

// historyRequest asks a replica for a keyspace's events, to feed watches. The replica may be at
// another node, so this file has the encoding of the request and of its response, the type history.
// Both are protobuf messages, encoded by hand.
//
// A response normally has whole revisions. A revision that does not fit in maxBytes is called
// large, and is read in several responses, called slices. For example, a response has the
// revision's first 100 changes and sets history.nextSkip to 100. The next request then has the same
// from, and a skip of 100.
type historyRequest struct {
	group flotilla.GroupID
	// from is the first revision to return.
	from int64
	// wait makes the replica wait a while if it has not reached that revision yet.
	wait bool
	// noPrev leaves out of each event the key's previous version.
	noPrev bool
	// maxBytes limits the size of the response. skip is how many changes of the first revision to
	// leave out.
	maxBytes int
	skip     int64
	// ranges are the key ranges that are watched. If there are any, the response may leave out the
	// events of other keys, which is called a leap. They are kept as the string that encodeRanges
	// returns, so that requests can be compared with ==.
	ranges string
}

// The protobuf field numbers of an encoded historyRequest.
const (
	requestGroup = iota + 1
	requestFrom
	requestWait
	requestNoPrev
	requestMaxBytes
	requestSkip
	requestRanges
)

func (q historyRequest) encode() []byte {
	b := mvccwire.AppendInt(nil, requestGroup, int64(q.group))
	b = mvccwire.AppendInt(b, requestFrom, q.from)
	b = mvccwire.AppendBool(b, requestWait, q.wait)
	b = mvccwire.AppendBool(b, requestNoPrev, q.noPrev)
	b = mvccwire.AppendInt(b, requestMaxBytes, int64(q.maxBytes))
	b = mvccwire.AppendInt(b, requestSkip, q.skip)
	if q.ranges != "" {
		b = mvccwire.AppendBytes(b, requestRanges, []byte(q.ranges))
	}
	return b
}

func decodeHistoryRequest(b []byte) (historyRequest, error) {
	// Decode stores each field in ints or blobs, at its field number.
	var ints [requestSkip + 1]int64
	var blobs [requestRanges + 1][]byte
	err := mvccwire.Decode(b, ints[:], blobs[:])
	if err != nil ||
		ints[requestFrom] < 1 ||
		ints[requestMaxBytes] < 0 ||
		ints[requestMaxBytes] > maxResponse ||
		ints[requestSkip] < 0 {
		return historyRequest{}, mvccwire.ErrMalformed
	}

	return historyRequest{
		group:    flotilla.GroupID(ints[requestGroup]),
		from:     ints[requestFrom],
		wait:     ints[requestWait] != 0,
		noPrev:   ints[requestNoPrev] != 0,
		maxBytes: int(ints[requestMaxBytes]),
		skip:     ints[requestSkip],
		ranges:   string(blobs[requestRanges]),
	}, nil
}

// The protobuf field numbers of encoded ranges. A rangeKey begins a new range, and the fields after
// it belong to that range.
const (
	rangeKey = iota + 1
	rangeEnd
	rangeFrom
)

// encodeRanges encodes the key ranges of a request that begins at revision from. Each range has its
// own first revision, r.From, which is left out if it equals from. So watch streams that watch the
// same keys have the same encoding, and can share one read (leap.go).
func encodeRanges(ranges []watch.Range, from int64) string {
	var b []byte
	for _, r := range ranges {
		b = mvccwire.AppendBytes(b, rangeKey, []byte(r.Key))
		b = mvccwire.AppendBytes(b, rangeEnd, []byte(r.End))
		if r.From != from {
			b = mvccwire.AppendInt(b, rangeFrom, r.From)
		}
	}
	return string(b)
}

func decodeRanges(encoded string) (ranges []mvcc.KeyRange, err error) {
	f := mvccwire.Fields{Rest: []byte(encoded)}
	for f.Next() {
		switch n := len(ranges); {
		case f.Number == rangeKey && n < watch.MaxLeapRanges:
			ranges = append(ranges, mvcc.KeyRange{Key: string(f.Bytes)})
		case f.Number == rangeEnd && n > 0:
			ranges[n-1].End = string(f.Bytes)
		case f.Number == rangeFrom && n > 0:
			ranges[n-1].From = f.Int
		default:
			return nil, mvccwire.ErrMalformed
		}
	}
	return ranges, f.Err
}

// history is the response to a historyRequest. Its Batch has the events of the revisions From to
// Through, and the replica's compact revision.
type history struct {
	watch.Batch
	// revision and term are the replica's current ones. The term is set only in responses to other
	// nodes.
	revision int64
	term     flotilla.Term
	// nextSkip is the skip for the next request if the response ends within revision From, and
	// otherwise 0.
	nextSkip int64
	// neededBytes is the size of the first event if that alone exceeds maxBytes, and otherwise 0.
	neededBytes int
	// onlyRanges says that the response has only the events of the request's ranges (a leap).
	onlyRanges bool
}

// large reports whether revision From does not fit in one slice.
func (h history) large() bool { return h.nextSkip > 0 || h.neededBytes > 0 }

// Empty reports whether the replica has not reached revision From.
func (h history) Empty() bool { return !h.large() && h.Batch.Empty() }

// firstRevision returns the events of revision From.
func (h history) firstRevision() []watch.Event {
	n := len(h.Events)
	for n > 0 && h.Events[n-1].Revision > h.From {
		n--
	}
	return h.Events[:n]
}

// The protobuf field numbers of an encoded history. historyPut, historyDelete and historyPrev may
// occur many times. A historyPrev belongs to the event before it, and holds the previous version of
// that event's key.
const (
	historyThrough = iota + 1
	historyCompacted
	historyRevision
	historyPut
	historyDelete
	historyPrev
	_ // Version 0.10 sends this field, and ignores it.
	historyNextSkip
	historyNeededBytes
	historyTerm
	historyOnlyRanges
)

func (h history) encode() []byte {
	b := mvccwire.AppendInt(nil, historyThrough, h.Through)
	b = mvccwire.AppendInt(b, historyCompacted, h.Compacted)
	b = mvccwire.AppendInt(b, historyRevision, h.revision)
	b = mvccwire.AppendInt(b, historyNextSkip, h.nextSkip)
	b = mvccwire.AppendInt(b, historyNeededBytes, int64(h.neededBytes))
	b = mvccwire.AppendInt(b, historyTerm, int64(h.term))
	b = mvccwire.AppendBool(b, historyOnlyRanges, h.onlyRanges)
	for _, e := range h.Events {
		field := historyPut
		if e.Deleted {
			field = historyDelete
		}
		b = mvccwire.AppendBytes(b, field, e.KV)
		if len(e.Prev) > 0 {
			b = mvccwire.AppendBytes(b, historyPrev, e.Prev)
		}
	}
	return b
}

// decodeHistory decodes a response. from is the first revision that the request has asked for. It
// refuses events that are out of order or outside the batch. The events point into b.
func decodeHistory(from int64, b []byte) (history, error) {
	var ints [historyOnlyRanges + 1]int64
	if err := mvccwire.Decode(b, ints[:], nil); err != nil {
		return history{}, err
	}

	h := history{
		From:      from,
		Through:   ints[historyThrough],
		Compacted: ints[historyCompacted],
		revision:  ints[historyRevision],
	}
	h.nextSkip = ints[historyNextSkip]
	h.neededBytes = int(ints[historyNeededBytes])
	h.term = flotilla.Term(ints[historyTerm])
	h.onlyRanges = ints[historyOnlyRanges] != 0
	// last is the highest revision that an event may have. A response that ends within its first
	// revision has only events of that revision.
	last := h.Through
	if h.nextSkip > 0 {
		last = from
	}

	for f := (mvccwire.Fields{Rest: b}); f.Next(); {
		switch f.Number {
		case historyPut, historyDelete:
			kv, err := mvccwire.ReadKeyValue(f.Bytes)
			if err != nil || kv.ModRevision < from || kv.ModRevision > last {
				return history{}, mvccwire.ErrMalformed
			}
			// Raise the lower bound, so that the revisions of the events cannot go backwards.
			from = kv.ModRevision
			h.Events = append(h.Events, watch.Event{
				Key:      kv.Key,
				Revision: from,
				Deleted:  f.Number == historyDelete,
				KV:       f.Bytes,
			})
		case historyPrev:
			if len(h.Events) == 0 {
				return history{}, mvccwire.ErrMalformed
			}
			h.Events[len(h.Events)-1].Prev = f.Bytes
		}
	}
	return h, nil
}
