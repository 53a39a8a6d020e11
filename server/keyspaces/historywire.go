package keyspaces

import (
	"flotilla"
	"flotilla/mvcc"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

// historyRequest asks a replica for the events from a revision on. With wait, the replica waits a
// while for that revision.
type historyRequest struct {
	group  flotilla.GroupID
	from   int64
	wait   bool
	noPrev bool
	// With maxBytes, the response is an mvcc.Slice that begins after skip changes. Version 0.2
	// knows neither: it has whole revisions.
	maxBytes int
	skip     int64
	// With ranges, the response may leave out the events of other keys. Versions before 0.5 ignore
	// them. They are kept as encodeRanges returns them, so that requests can be compared.
	ranges string
}

// The fields of an encoded historyRequest.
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
	b := mvccwire.AppendInt(mvccwire.AppendInt(nil, requestGroup, int64(q.group)), requestFrom, q.from)
	b = mvccwire.AppendBool(mvccwire.AppendBool(b, requestWait, q.wait), requestNoPrev, q.noPrev)
	b = mvccwire.AppendInt(mvccwire.AppendInt(b, requestMaxBytes, int64(q.maxBytes)), requestSkip, q.skip)
	if q.ranges != "" {
		b = mvccwire.AppendBytes(b, requestRanges, []byte(q.ranges))
	}
	return b
}

func decodeHistoryRequest(b []byte) (historyRequest, error) {
	var n [requestSkip + 1]int64
	var blobs [requestRanges + 1][]byte
	err := mvccwire.Decode(b, n[:], blobs[:])
	if err != nil ||
		n[requestFrom] < 1 ||
		n[requestMaxBytes] < 0 ||
		n[requestMaxBytes] > maxResponse ||
		n[requestSkip] < 0 {
		return historyRequest{}, mvccwire.ErrMalformed
	}

	return historyRequest{
		group:    flotilla.GroupID(n[requestGroup]),
		from:     n[requestFrom],
		wait:     n[requestWait] != 0,
		noPrev:   n[requestNoPrev] != 0,
		maxBytes: int(n[requestMaxBytes]),
		skip:     n[requestSkip],
		ranges:   string(blobs[requestRanges]),
	}, nil
}

// The fields of encoded ranges. Each range begins with its key.
const (
	rangeKey = iota + 1
	rangeEnd
	rangeFrom
)

// encodeRanges leaves out a range's revision if that is the request's. So streams with the same
// keys have the same ranges, and share a leap.
func encodeRanges(ranges []watch.Range, from int64) string {
	var b []byte
	for _, r := range ranges {
		b = mvccwire.AppendBytes(mvccwire.AppendBytes(b, rangeKey, []byte(r.Key)), rangeEnd, []byte(r.End))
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

// history answers a historyRequest.
type history struct {
	watch.Batch
	// revision and term are those of the replica. Only other nodes are told the term, and not by
	// version 0.2.
	revision int64
	term     flotilla.Term
	// skip repeats that of the request. rest, need and leapt are those of an mvcc.Slice.
	skip, rest int64
	need       int
	leapt      bool
}

// large reports whether revision From does not fit in one slice.
func (h history) large() bool { return h.rest > 0 || h.need > 0 }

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

// The fields of an encoded history. Put, delete and previous repeat, and a previous record follows
// its event.
const (
	historyThrough = iota + 1
	historyCompacted
	historyRevision
	historyPut
	historyDelete
	historyPrev
	historySkip
	historyRest
	historyNeed
	historyTerm
	historyLeapt
)

func (h history) encode() []byte {
	b := mvccwire.AppendInt(nil, historyThrough, h.Through)
	b = mvccwire.AppendInt(b, historyCompacted, h.Compacted)
	b = mvccwire.AppendInt(b, historyRevision, h.revision)
	b = mvccwire.AppendInt(mvccwire.AppendInt(b, historySkip, h.skip), historyRest, h.rest)
	b = mvccwire.AppendInt(b, historyNeed, int64(h.need))
	b = mvccwire.AppendInt(b, historyTerm, int64(h.term))
	b = mvccwire.AppendBool(b, historyLeapt, h.leapt)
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

// decodeHistory refuses events that are out of order or outside the batch. The events are parts
// of b.
func decodeHistory(from int64, b []byte) (history, error) {
	var n [historyLeapt + 1]int64
	if err := mvccwire.Decode(b, n[:], nil); err != nil {
		return history{}, err
	}

	h := history{
		Batch: watch.Batch{
			From:      from,
			Through:   n[historyThrough],
			Compacted: n[historyCompacted],
		},
		revision: n[historyRevision],
	}
	h.skip = n[historySkip]
	h.rest = n[historyRest]
	h.need = int(n[historyNeed])
	h.term = flotilla.Term(n[historyTerm])
	h.leapt = n[historyLeapt] != 0
	last := h.Through
	if h.rest > 0 {
		last = from
	}

	for f := (mvccwire.Fields{Rest: b}); f.Next(); {
		switch f.Number {
		case historyPut, historyDelete:
			kv, err := mvccwire.ReadKeyValue(f.Bytes)
			if err != nil || kv.ModRevision < from || kv.ModRevision > last {
				return history{}, mvccwire.ErrMalformed
			}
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
