package keyspaces

import (
	"flotilla"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

// historyRequest asks a replica for the events from a revision on. With wait, the replica waits a while for that revision.
type historyRequest struct {
	group  flotilla.GroupID
	from   int64
	wait   bool
	noPrev bool
}

func (q historyRequest) encode() []byte {
	b := mvccwire.AppendInt(mvccwire.AppendInt(nil, 1, int64(q.group)), 2, q.from)
	return mvccwire.AppendBool(mvccwire.AppendBool(b, 3, q.wait), 4, q.noPrev)
}

func decodeHistoryRequest(b []byte) (historyRequest, error) {
	var n [5]int64
	if err := mvccwire.Decode(b, n[:], nil); err != nil || n[2] < 1 {
		return historyRequest{}, mvccwire.ErrMalformed
	}
	return historyRequest{group: flotilla.GroupID(n[1]), from: n[2], wait: n[3] != 0, noPrev: n[4] != 0}, nil
}

// history answers a historyRequest.
type history struct {
	watch.Batch
	revision int64 // of the replica
}

// The fields of an encoded history. The last three repeat, and a previous record follows its event.
const (
	historyThrough = iota + 1
	historyCompacted
	historyRevision
	historyPut
	historyDelete
	historyPrev
)

func (h history) encode() []byte {
	b := mvccwire.AppendInt(nil, historyThrough, h.Through)
	b = mvccwire.AppendInt(b, historyCompacted, h.Compacted)
	b = mvccwire.AppendInt(b, historyRevision, h.revision)
	for _, e := range h.Events {
		field := historyPut
		if e.Deleted {
			field = historyDelete
		}
		if b = mvccwire.AppendBytes(b, field, e.KV); len(e.Prev) > 0 {
			b = mvccwire.AppendBytes(b, historyPrev, e.Prev)
		}
	}
	return b
}

// decodeHistory refuses events that are out of order or outside the batch. The events are parts of b.
func decodeHistory(from int64, b []byte) (history, error) {
	var n [historyRevision + 1]int64
	if err := mvccwire.Decode(b, n[:], nil); err != nil {
		return history{}, err
	}
	h := history{Batch: watch.Batch{From: from, Through: n[historyThrough], Compacted: n[historyCompacted]}, revision: n[historyRevision]}
	for f := (mvccwire.Fields{Rest: b}); f.Next(); {
		switch f.Number {
		case historyPut, historyDelete:
			kv, err := mvccwire.ReadKeyValue(f.Bytes)
			if err != nil || kv.ModRevision < from || kv.ModRevision > h.Through {
				return history{}, mvccwire.ErrMalformed
			}
			from = kv.ModRevision
			h.Events = append(h.Events, watch.Event{Key: kv.Key, Revision: from, Deleted: f.Number == historyDelete, KV: f.Bytes})
		case historyPrev:
			if len(h.Events) == 0 {
				return history{}, mvccwire.ErrMalformed
			}
			h.Events[len(h.Events)-1].Prev = f.Bytes
		}
	}
	return h, nil
}
