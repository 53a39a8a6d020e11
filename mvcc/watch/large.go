package watch

import (
	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// Skip passes over a revision that is too large for a batch. The live watches fall behind, so that
// each stream reads its own part. It does nothing unless the revision comes right after Revision.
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
	h.Publish(Batch{From: revision, Through: revision})
}

// Sieve is Skip for a caller that reads the large revision once, in parts. Only the watches that
// want some of it fall behind. Its methods use the hub, so they must not overlap with other calls
// on that.
type Sieve struct {
	hub      *Hub
	revision int64
	serial   uint64
}

// Sieve begins to pass over the revision after Revision.
func (h *Hub) Sieve() *Sieve {
	h.serial++
	for _, w := range h.live.all() {
		w.sieve = h.serial
	}
	return &Sieve{hub: h, revision: h.revision + 1, serial: h.serial}
}

// Ranges returns the keys of the live watches, outside of which no event matters. It returns nil if
// they are too many for a leap.
func (x *Sieve) Ranges() (ranges []Range) {
	keyBytes := 0
	for _, w := range x.hub.live.all() {
		if n := len(ranges); n == 0 || !bound(ranges[n-1].End).above([]byte(w.key)) {
			ranges = append(ranges, Range{w.key, string(w.end), x.revision})
			keyBytes = keyBytes + len(w.key) + len(w.end)
		} else if last := &ranges[n-1]; last.End != "" && w.end.above([]byte(last.End)) {
			last.End, keyBytes = string(w.end), keyBytes+len(w.end)-len(last.End)
		}
		if len(ranges) > MaxLeapRanges || keyBytes > maxLeapKeyBytes {
			return nil
		}
	}
	return ranges
}

// Add takes a part of the revision's events, which need no records. It reports whether the other
// parts still matter.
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

// Selection is a copy of the watches of a stream that need one revision next. It may be read while
// the hub is in use.
type Selection struct {
	revision int64
	copies   index
	matches  []*watch // scratch
}

// Select returns the watches that are behind and need revision next.
func (s *Stream) Select(revision int64) *Selection {
	x := &Selection{revision: revision}
	for _, w := range s.behind.all() {
		if w.next == revision {
			x.copies.add(new(*w))
		}
	}
	return x
}

// Each returns a selection for each of the watches.
func (x *Selection) Each() (each []*Selection) {
	for _, w := range x.copies.all() {
		one := &Selection{revision: x.revision}
		one.copies.add(w)
		each = append(each, one)
	}
	return each
}

// Revision is the revision that the watches need.
func (x *Selection) Revision() int64 { return x.revision }

// Wants reports whether a watch gets a change of key, and whether one gets the previous record too.
func (x *Selection) Wants(key []byte, deleted bool) (event, prev bool) {
	x.matches = x.copies.root.appendMatches(x.matches[:0], key)
	for _, w := range x.matches {
		if w.wants(&Event{Revision: x.revision, Deleted: deleted}) {
			event, prev = true, prev || w.PrevKV
		}
	}
	return event, prev
}

// Fragment reports whether the only watch of x allows fragments.
func (x *Selection) Fragment() bool { return x.copies.root.Fragment }

// AppendHead appends what precedes the events in a response to the only watch of x. With more, the
// response is a fragment.
func (x *Selection) AppendHead(header []byte, more bool) []byte {
	b := mvccwire.AppendInt(header, etcdfield.WatchResponseWatchID, x.copies.root.id)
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

// selected returns the watches of x that still need its revision.
func (s *Stream) selected(x *Selection) (watches []*watch) {
	for _, c := range x.copies.all() {
		w := s.watches[c.id]
		if w != nil && w.serial == c.serial && w.in == &s.behind && w.next == x.revision {
			watches = append(watches, w)
		}
	}
	return watches
}

// Pass moves the watches of x past its revision. It queues events for them: all that x wants, or
// none if the caller has sent them.
func (s *Stream) Pass(x *Selection, events []Event) {
	for _, e := range events {
		shared := e.clone()
		for _, c := range x.copies.root.appendMatches(nil, e.Key) {
			w := s.watches[c.id]
			if w != nil && w.serial == c.serial && w.in == &s.behind && w.wants(shared) {
				s.deliver(w, shared)
			}
		}
	}

	s.reserveExisting()
	for _, w := range s.selected(x) {
		w.busy, w.walks = w.busy || events == nil, false
		w.next++
		if w.next > s.hub.revision {
			w.moveTo(&s.hub.live)
		}
	}
}

// Drop cancels the watches of x, because a compaction has taken their revision or for
// another reason.
func (s *Stream) Drop(x *Selection, compacted int64, reason string) {
	for _, w := range s.selected(x) {
		w.moveTo(nil)
		s.push(Response{ID: w.id, Canceled: true, Compacted: compacted, Reason: reason})
	}
}
