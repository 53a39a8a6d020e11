package watch

import (
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// This file handles a revision whose events are too many to hold in memory, such as a delete of a
// million keys.
//
// The Hub distributes a keyspace's events to the watches, and a Stream holds the watches of one
// client stream. Normally Hub.Publish gets each revision whole, and queues its events for the live
// watches, which have seen all earlier revisions. A large revision is instead handled in two steps:
//
//  1. The hub moves past the revision without its events. The watches that may want some of them
//     fall behind, which means that their streams must read the history for them. Skip does that to
//     all live watches, and a Sieve only to those that need it.
//  2. Each stream with such watches reads the revision itself, and picks their events with a
//     Selection. Stream.Pass then moves the watches past the revision.

// Skip moves the hub past a large revision, and lets all live watches that need it fall behind. It
// does nothing unless the revision comes right after the hub's Revision.
func (h *Hub) Skip(revision int64) { h.skip(revision, func(*watch) bool { return true }) }

// skip is like Skip, but a watch stays live if mayWant returns false for it.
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

// Sieve moves the hub past a large revision as Skip does, but a watch falls behind only if it wants
// an event of that revision. The caller reads the revision once, passes it to Add in parts, and
// then calls Finish. These methods use the hub, so they must not run concurrently with other calls
// on it.
type Sieve struct {
	hub      *Hub
	revision int64
	serial   uint64
}

// Sieve returns a Sieve for the revision that follows the hub's Revision. It marks the watches that
// are live at this moment with its serial number, so that Finish can tell them from later ones.
func (h *Hub) Sieve() *Sieve {
	h.serial++
	for _, w := range h.live.all() {
		w.sieve = h.serial
	}
	return &Sieve{hub: h, revision: h.revision + 1, serial: h.serial}
}

// Ranges returns the merged key ranges of the live watches. The caller needs to read only the
// events in these ranges. Ranges returns nil if they are too many or too long for a replica to look
// up in its index. The caller must then read the whole revision.
func (x *Sieve) Ranges() (ranges []Range) {
	keyBytes := 0
	for _, w := range x.hub.live.all() {
		// The watches come sorted by their first key, so w can overlap only the last range.
		n := len(ranges)
		switch {
		case n == 0 || ranges[n-1].endsBefore(w):
			ranges = append(ranges, Range{w.key, string(w.end), x.revision})
			keyBytes += len(w.key) + len(w.end)
		case ranges[n-1].isExtendedBy(w):
			keyBytes += len(w.end) - len(ranges[n-1].End)
			ranges[n-1].End = string(w.end)
		}
		if len(ranges) > MaxLeapRanges || keyBytes > maxLeapKeyBytes {
			return nil
		}
	}
	return ranges
}

// endsBefore reports whether all keys of r lie before the first key of w.
func (r Range) endsBefore(w *watch) bool { return !bound(r.End).above([]byte(w.key)) }

// isExtendedBy reports whether w ends after r. An empty End is above all keys, so nothing
// extends it.
func (r Range) isExtendedBy(w *watch) bool { return r.End != "" && w.end.above([]byte(r.End)) }

// Add takes a part of the revision's events, and lets the live watches that want one of them fall
// behind. Only the keys, revisions and kinds of the events are used. Add reports whether the caller
// should go on with the next part. That is not needed once no live watch is left, or if the hub has
// already moved past the revision.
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

// Finish moves the hub past the revision. Call it once Add has had all parts, or has returned
// false. A watch that has become live meanwhile has missed some parts, so it falls behind too.
func (x *Sieve) Finish() {
	x.hub.skip(x.revision, func(w *watch) bool { return w.sieve != x.serial })
}

// Selection is a copy of those watches of a stream that are stuck before one large revision. The
// caller uses it to pick their events as it reads the revision, and then calls Stream.Pass or
// Stream.Drop. It may be read while the hub is in use.
type Selection struct {
	revision int64
	// copies has the copied watches, in a search tree by key.
	copies  index
	matches []*watch // a buffer that Wants reuses
}

// Select returns a Selection of the watches that are behind and whose next revision is the
// given one.
func (s *Stream) Select(revision int64) *Selection {
	sel := &Selection{revision: revision}
	for _, w := range s.behind.all() {
		if w.next == revision {
			sel.copies.add(new(*w))
		}
	}
	return sel
}

// Each splits sel into selections of one watch each.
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

// Wants reports whether any selected watch wants the event that puts or deletes key. prev reports
// whether any such watch also wants the key's previous value.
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

// AppendHead appends to header the fields that precede the events in a response to the selection's
// only watch. If more is set, the response is marked as a fragment, which means that further events
// of the revision follow.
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

// stillBehind returns the stream's watch from which copied was made, or nil if that watch has ended
// or is not behind any more. A client may reuse an id, so the serial numbers must match too.
func (s *Stream) stillBehind(copied *watch) *watch {
	w := s.watches[copied.id]
	if w == nil || w.serial != copied.serial || w.in != &s.behind {
		return nil
	}
	return w
}

// selected returns the watches that sel has copied, if they are still behind and still need sel's
// revision.
func (s *Stream) selected(sel *Selection) (watches []*watch) {
	for _, copied := range sel.copies.all() {
		w := s.stillBehind(copied)
		if w != nil && w.next == sel.revision {
			watches = append(watches, w)
		}
	}
	return watches
}

// Pass moves the selected watches past the selection's revision. events must be all events of that
// revision that the selection wants, and Pass queues them for the client. If the caller has sent
// the events to the client itself, it passes nil.
func (s *Stream) Pass(sel *Selection, events []Event) {
	for _, e := range events {
		shared := e.clone()
		for _, copied := range sel.copies.root.appendMatches(nil, e.Key) {
			w := s.stillBehind(copied)
			if w != nil && w.wants(shared) {
				s.deliver(w, shared)
			}
		}
	}

	// Count the memory of the events that were just queued.
	s.reserveQueued()
	for _, w := range s.selected(sel) {
		// If events is nil, the caller has sent them itself. Record that as deliver does for queued
		// events, so that the watch gets no progress notification at the next Tick.
		w.hadEvent = w.hadEvent || events == nil
		// The watch is past the large revision. So it may again catch up by reading only the events
		// of its own keys (a Leap), and need not walk through all events of the history.
		w.mustWalk = false
		w.next++
		// A watch that has had every revision of the hub is live again.
		if w.next > s.hub.revision {
			w.moveTo(&s.hub.live)
		}
	}
}

// Drop cancels the selected watches. If their revision was compacted, compacted is the keyspace's
// compact revision. Otherwise reason says why. Both are sent to the client.
func (s *Stream) Drop(sel *Selection, compacted int64, reason string) {
	for _, w := range s.selected(sel) {
		w.moveTo(nil)
		s.push(Response{ID: w.id, Canceled: true, Compacted: compacted, Reason: reason})
	}
}
