package watch

import "slices"

// Event is one change of one key.
type Event struct {
	Key      []byte
	Revision int64
	Deleted  bool
	// KV and Prev are encoded mvccpb.KeyValue messages. Prev is empty if the key did not exist or
	// its record is compacted.
	KV, Prev []byte
}

func (e *Event) size() int { return len(e.Key) + len(e.KV) + len(e.Prev) }

// clone copies the event, so that a queue does not keep the memory of a whole batch alive.
func (e *Event) clone() *Event {
	all := slices.Concat(e.Key, e.KV, e.Prev)
	kv := len(e.Key)
	prev := len(e.Key) + len(e.KV)
	return &Event{
		Key:      all[:kv:kv],
		Revision: e.Revision,
		Deleted:  e.Deleted,
		KV:       all[kv:prev:prev],
		Prev:     all[prev:],
	}
}

// Batch is a replica's answer to a request for the history that begins at From.
type Batch struct {
	// Events are all events of the revisions From to Through, in order. Through is below From if
	// the replica has not reached revision From yet, or has lost it to a compaction.
	From, Through int64
	Events        []Event
	// Compacted is the revision of the replica's last compaction. It may be above From even in a
	// batch that has the events, so it does not by itself mean that they are lost (see gone).
	Compacted int64
	// NoPrev says that the events lack Prev. The Hub, which hands the events to the watches,
	// ignores such a batch while any watch needs Prev (Hub.WantsPrev).
	NoPrev bool
}

// Empty reports whether the replica has not reached revision From.
func (b Batch) Empty() bool { return b.Through < b.From && !b.gone() }

// gone reports whether the batch has no events because a compaction has removed revision From.
func (b Batch) gone() bool { return b.Through < b.From && b.From < b.Compacted }

// firstRevision splits events, which must not be empty, after the last event of their first
// revision.
func firstRevision(events []Event) (first, rest []Event) {
	n := 1
	for n < len(events) && events[n].Revision == events[0].Revision {
		n++
	}
	return events[:n], events[n:]
}
