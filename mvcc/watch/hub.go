package watch

// Hub hands the new events of one keyspace to its watches.
//
// A watch belongs to a Stream, which queues the events for one client. A watch is "live" while it
// has received all events up to the hub's revision. Only live watches get events from the hub, and
// the field live indexes them by key. The hub's owner reads each new Batch of history once, and
// passes it to Publish, which queues each event for the live watches of its key.
//
// The hub never waits for a slow client. If a stream's queue has no room for a revision, the watch
// "falls behind": it leaves the index, and its stream reads the history for it until it has
// caught up.
//
// A watch with PrevKV asks that each event also carry the key's previous record, which is its value
// from before the event.
type Hub struct {
	revision int64
	live     index
	watches  int
	withPrev int    // how many of the watches have PrevKV
	serial   uint64 // the last id given to a watch, or to a pass over watches (Leap, Sieve)
	// waiting has the streams that have yet to answer a progress request, by which a client asks up
	// to which revision it has all events. The next revision wakes them.
	waiting []*Stream
	matches []*watch // a buffer that publish reuses
}

// NewHub returns a hub whose first events will be those of revision+1. The keyspace must have
// reached revision.
func NewHub(revision int64) *Hub { return &Hub{revision: revision} }

// Revision returns the last revision that was published.
func (h *Hub) Revision() int64 { return h.revision }

// Watches returns the number of watches, whether they are live or have fallen behind.
func (h *Hub) Watches() int { return h.watches }

// WantsPrev reports whether a watch needs the previous records of events.
func (h *Hub) WantsPrev() bool { return h.withPrev > 0 }

// count updates the numbers of watches. change is 1 when w is added, and -1 when it is removed.
func (h *Hub) count(w *watch, change int) {
	h.watches += change
	if w.PrevKV {
		h.withPrev += change
	}
}

// Publish queues the events of b for the live watches. If a compaction has removed the events, it
// cancels the watches that needed them. It keeps no reference to the memory of b.
//
// It ignores a batch that does not begin right after Revision, one that is empty, and one without
// previous records (NoPrev) while some watch needs those.
func (h *Hub) Publish(b Batch) {
	if b.From != h.revision+1 || b.Empty() || (b.NoPrev && h.WantsPrev()) {
		return
	}
	if b.gone() {
		h.skipCompacted(b.Compacted)
	} else {
		h.publishAll(b.Events)
		h.revision = b.Through
	}

	// The hub has advanced, so pending progress requests may be answerable.
	for _, s := range h.waiting {
		s.waitsForHub = false
		s.wake()
	}
	h.waiting = nil
}

// skipCompacted cancels the live watches that need a revision before compacted, which a compaction
// has removed. The hub then goes on from that revision.
func (h *Hub) skipCompacted(compacted int64) {
	for _, w := range h.live.all() {
		if w.next < compacted {
			w.cancelCompacted(compacted)
		}
	}
	h.revision = compacted - 1
}

// publishAll queues events for the live watches, one revision after another.
func (h *Hub) publishAll(events []Event) {
	for len(events) > 0 {
		ofRevision, rest := firstRevision(events)
		bytes := queuedSize(ofRevision)
		for i := range ofRevision {
			h.publish(&ofRevision[i], bytes)
		}
		events = rest
	}
}

// publish queues e for the live watches that want it. bytes is the size of all events of e's
// revision. A watch whose stream has no room for those falls behind instead.
func (h *Hub) publish(e *Event, bytes int) {
	var shared *Event
	h.matches = h.live.root.appendMatches(h.matches[:0], e.Key)
	defer clear(h.matches)
	for _, w := range h.matches {
		if !w.wants(e) {
			continue
		}
		if !w.stream.admit(e.Revision, bytes) {
			w.fallBehind(e.Revision)
			continue
		}
		if shared == nil {
			shared = e.clone()
		}
		w.stream.deliver(w, shared)
	}
}
