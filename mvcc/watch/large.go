package watch

import (
	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// Skip passes over a revision that is too large for a batch, such as a delete of a million keys. It
// does nothing unless the revision comes right after the hub's Revision.
//
// Normally the hub gets each revision whole, and feeds its events to the live watches. A large
// revision would not fit in memory, so it is handled in two steps:
//
//  1. The hub moves past the revision without its events. The watches that may want some of them
//     fall behind, which means that the hub stops feeding them. Skip does that to all live watches,
//     and a Sieve only to those that need it.
//  2. Each stream with such watches reads the revision itself, and picks their events with a
//     Selection. Stream.Pass then moves the watches past the revision.
func (h *Hub) Skip(revision int64) { h.skip(revision, func(*watch) bool { return true }) }

func (h *Hub) skip(revision int64, mayWant func(*watch) bool) {
	if revision != h.revision+1 {
		return
	}
	for _, w := range h.live.all() {
		if w.next <= revision && mayWant(w) {
			w.fallBehind(revision)
		}
	}
	// An empty batch advances the hub, and the watches that are still live.
	h.Publish(Batch{From: revision, Through: revision})
}

// Sieve is a Skip that lets only those watches fall behind that want some of the large revision.
// The caller reads the revision once, passes its parts to Add, and then calls Finish. These methods
// use the hub, so they must not overlap with other calls on it.
type Sieve struct {
	hub      *Hub
	revision int64
	serial   uint64
}

// Sieve begins to pass over the revision after Revision. It marks the watches that are live at this
// moment, so that Finish can tell them from later ones.
func (h *Hub) Sieve() *Sieve {
	h.serial++
	for _, w := range h.live.all() {
		w.sieve = h.serial
	}
	return &Sieve{hub: h, revision: h.revision + 1, serial: h.serial}
}

// Ranges returns the merged key ranges of the live watches, outside of which no event matters. It
// returns nil if they are more than a replica is asked to look up in its index (the limits of a
// Leap). The caller must then read the whole revision.
func (x *Sieve) Ranges() (ranges []Range) {
	keyBytes := 0
	for _, w := range x.hub.live.all() {
		// The watches come sorted by key. One that begins at or after the last range's end begins a
		// new range.
		if n := len(ranges); n == 0 || !bound(ranges[n-1].End).above([]byte(w.key)) {
			ranges = append(ranges, Range{w.key, string(w.end), x.revision})
			keyBytes += len(w.key) + len(w.end)
		} else if last := &ranges[n-1]; last.End != "" && w.end.above([]byte(last.End)) {
			// The watch overlaps the last range, and extends it. An End of "" is above all keys,
			// and cannot be extended.
			keyBytes += len(w.end) - len(last.End)
			last.End = string(w.end)
		}
		if len(ranges) > MaxLeapRanges || keyBytes > maxLeapKeyBytes {
			return nil
		}
	}
	return ranges
}

// Add takes a part of the revision's events, which need only their keys, revisions and kinds. It
// reports whether the other parts still matter, which they do not once no watch is left live.
func (x *Sieve) Add(events []Event) (more bool) {
	h := x.hub
	if x.revision != h.revision+1 {
		return false
	}
	for i := range events {
		h.matches = h.live.root.appendMatches(h.matches[:0], events[i].Key)
		for _, w := range h.matches {
			if w.wants(&events[i]) {
				w.fallBehind(x.revision)
			}
		}
		clear(h.matches)
	}
	return h.live.root != nil
}

// Finish passes over the revision, once Add has had all parts that matter. A watch that has become
// live meanwhile has missed some parts, so it falls behind too.
func (x *Sieve) Finish() {
	x.hub.skip(x.revision, func(w *watch) bool { return w.sieve != x.serial })
}

// Selection is a copy of those watches of a stream that are stuck before one large revision. The
// caller uses it to pick their events as it reads the revision, and then calls Stream.Pass or
// Stream.Drop. It may be read while the hub is in use.
type Selection struct {
	revision int64
	copies   index
	matches  []*watch // scratch
}

// Select returns the watches that are behind and need revision next.
func (s *Stream) Select(revision int64) *Selection {
	sel := &Selection{revision: revision}
	for _, w := range s.behind.all() {
		if w.next == revision {
			sel.copies.add(new(*w))
		}
	}
	return sel
}

// Each returns a selection for each of the watches.
func (sel *Selection) Each() (each []*Selection) {
	for _, w := range sel.copies.all() {
		one := &Selection{revision: sel.revision}
		one.copies.add(w)
		each = append(each, one)
	}
	return each
}

// Revision is the revision that the watches need.
func (sel *Selection) Revision() int64 { return sel.revision }

// Wants reports whether a watch gets a change of key, and whether one gets the previous record too.
func (sel *Selection) Wants(key []byte, deleted bool) (event, prev bool) {
	sel.matches = sel.copies.root.appendMatches(sel.matches[:0], key)
	for _, w := range sel.matches {
		if w.wants(&Event{Revision: sel.revision, Deleted: deleted}) {
			event, prev = true, prev || w.PrevKV
		}
	}
	return event, prev
}

// Fragment reports whether the selection's only watch lets a revision be split over several
// responses, called fragments. The selection must have exactly one watch, as those from Each do.
func (sel *Selection) Fragment() bool { return sel.copies.root.Fragment }

// AppendHead appends what precedes the events in a response to the selection's only watch. With
// more, the response is a fragment.
func (sel *Selection) AppendHead(header []byte, more bool) []byte {
	b := mvccwire.AppendInt(header, etcdfield.WatchResponseWatchID, sel.copies.root.id)
	return mvccwire.AppendBool(b, etcdfield.WatchResponseFragment, more)
}

// EncodedSize is the size of e in a response.
func (e *Event) EncodedSize() int { return fieldSize(e.messageSize()) }

// AppendEncoded appends e to a response.
func (e *Event) AppendEncoded(b []byte) []byte {
	b = mvccwire.AppendLength(b, etcdfield.WatchResponseEvents, e.messageSize())
	b = mvccwire.AppendBool(b, etcdfield.EventType, e.Deleted) // PUT is 0, DELETE is 1
	b = mvccwire.AppendBytes(b, etcdfield.EventKv, e.KV)
	if len(e.Prev) > 0 {
		b = mvccwire.AppendBytes(b, etcdfield.EventPrevKv, e.Prev)
	}
	return b
}

// selected returns the stream's watches of which sel has copies, if they still need its revision. A
// client may reuse an id, so the serial number tells whether it is the same watch.
func (s *Stream) selected(sel *Selection) (watches []*watch) {
	for _, copied := range sel.copies.all() {
		w := s.watches[copied.id]
		if w != nil && w.serial == copied.serial && w.in == &s.behind && w.next == sel.revision {
			watches = append(watches, w)
		}
	}
	return watches
}

// Pass moves the selected watches past the selection's revision. events must be all that the
// selection wants, which Pass then queues, or nil if the caller has sent them itself.
func (s *Stream) Pass(sel *Selection, events []Event) {
	for _, e := range events {
		shared := e.clone()
		for _, copied := range sel.copies.root.appendMatches(nil, e.Key) {
			w := s.watches[copied.id]
			if w != nil && w.serial == copied.serial && w.in == &s.behind && w.wants(shared) {
				s.deliver(w, shared)
			}
		}
	}

	s.reserveExisting()
	for _, w := range s.selected(sel) {
		// A watch that is busy gets no progress notification at the next tick. Queued events have
		// set that already, and events that the caller has sent count too. walks had kept the watch
		// from catching up by a Leap, which it may do again after this revision.
		w.busy = w.busy || events == nil
		w.walks = false
		w.next++
		if w.next > s.hub.revision {
			w.moveTo(&s.hub.live)
		}
	}
}

// Drop cancels the selected watches, because a compaction has taken their revision or for
// another reason.
func (s *Stream) Drop(sel *Selection, compacted int64, reason string) {
	for _, w := range s.selected(sel) {
		w.moveTo(nil)
		s.push(Response{ID: w.id, Canceled: true, Compacted: compacted, Reason: reason})
	}
}
