package watch

import "maps"

// NoID is the watch id in a response that concerns no single watch: a refusal to create one, or the
// answer to a progress request.
const NoID = -1

// The reasons for refusing a watch. They are etcd's texts, because clients compare them.
const (
	reasonEmpty     = "mvcc: watcher range is empty"
	reasonDuplicate = "mvcc: duplicate watch ID provided on the WatchStream"
)

// neverCompacted is the compact revision of a keyspace before its first compaction.
const neverCompacted = -1

// Position is the current revision and the compact revision of a keyspace, as far as the caller
// knows them. Revision may be higher or lower than the last revision that the Hub has published.
type Position struct{ Revision, Compacted int64 }

// Stream holds the watches of one client's stream, and a queue of the responses that wait to be
// sent. All streams of a keyspace share a Hub, which hands out the new events. The hub's revision
// is the last revision that it has published.
//
// Each watch has a next revision, which is the lowest that it still needs. An index is a set of
// watches that can be searched by key. A watch is in one of two indexes:
//
//   - A live watch has all events up to the hub's revision. It is in hub.live, and Hub.Publish
//     queues new events for it.
//   - A watch that is behind needs older events, because it began in the past or its stream's queue
//     was full. It is in Stream.behind. The caller reads the history from the revision that Behind
//     names, and passes it to CatchUp as a Batch. A batch has all events of the revisions From to
//     Through.
//
// watch.moveTo moves a watch to an index, and moveTo(nil) takes it out of both. The caller empties
// the queue with Take, and sends the responses.
type Stream struct {
	queue
	hub         *Hub
	watches     map[int64]*watch
	peakWatches int // the most entries that the map watches has had
	behind      index
	nextID      int64 // where the search for a free id begins, if the client gives none
	// weight and memory are the sums that Weight and Memory return.
	weight          int
	memory          int64
	pendingProgress int   // the number of progress requests without an answer
	minProgress     int64 // the lowest revision with which those requests may be answered
	waitsForHub     bool  // the stream is in hub.waiting, until the hub's next revision
}

// Open returns a new stream. While its queue holds maxBytes or more, Publish adds no further
// revision to it. The hub calls wake when Take may have something new. wake must not call the hub.
func (h *Hub) Open(maxBytes int, wake func()) *Stream {
	return &Stream{
		hub:      h,
		watches:  map[int64]*watch{},
		maxBytes: maxBytes,
		wake:     wake,
	}
}

// Meter sets the function through which the stream reserves memory for its queue. The bytes stay
// reserved until the next Take. reserve must not call the hub. It is called in two ways:
//
//   - With inUse false, the stream asks before it queues a revision. If reserve returns false, the
//     queue counts as full.
//   - With inUse true, the bytes are queued already, so reserve must count them and return true.
//     That happens for the first revision of a CatchUp, and for the events given to Stream.Pass.
//     The caller has read those events, so it must have had the memory for them.
func (s *Stream) Meter(reserve func(bytes int, inUse bool) (counted bool)) { s.reserve = reserve }

// Close ends all watches without a response.
func (s *Stream) Close() {
	for _, w := range s.watches {
		w.moveTo(nil)
	}
	clear(s.watches)
	s.weight, s.memory = 0, 0
	s.stopWaiting()
}

// Weight returns how much the stream counts towards the limit on watches. It is the sum of
// Request.Weight over the watches that the client has not canceled.
func (s *Stream) Weight() int { return s.weight }

// Memory returns the bytes that those watches take, which is the sum of their Request.Memory.
func (s *Stream) Memory() int64 { return s.memory }

// Create begins a watch or refuses it, and queues the answer.
func (s *Stream) Create(r Request, now Position) {
	// A negative start is answered as by etcd 3.4 and 3.5, since later versions refuse them all.
	// Those two take -1 for the compact revision of a store that was never compacted. So a watch
	// from -1 works there, and gets only new events. Any other is canceled as compacted.
	if now.Compacted <= 0 {
		now.Compacted = neverCompacted
		if r.Start == neverCompacted {
			r.Start = 0
		}
	}

	key, end := r.keys()
	switch {
	case !end.above([]byte(key)):
		// The range is empty, because its end is not above its first key.
		s.Refuse(reasonEmpty, now)
		return
	case r.ID == 0:
		// The client leaves the choice of an id to the stream.
		for s.watches[s.nextID] != nil {
			s.nextID++
		}
		r.ID = s.nextID
		s.nextID++
	case s.watches[r.ID] != nil:
		s.Refuse(reasonDuplicate, now)
		return
	}

	s.hub.serial++
	w := &watch{
		Options: r.Options,
		stream:  s,
		id:      r.ID,
		serial:  s.hub.serial,
		weight:  r.Weight(),
		memory:  r.Memory(),
		key:     key,
		end:     end,
		start:   r.Start,
		next:    r.Start,

		compacted: now.Compacted,
	}
	if r.Start == 0 {
		w.next = s.current(now) + 1
	}
	w.lastHeard = w.next - 1
	w.mayRepeat = r.Start == 0 && w.lastHeard > 1 // Revision 1 is the empty keyspace.

	s.watches[w.id] = w
	s.peakWatches = max(s.peakWatches, len(s.watches))
	s.weight += w.weight
	s.memory += w.memory
	s.push(Response{ID: w.id, Revision: s.current(now), Created: true})
	switch {
	case w.next < now.Compacted:
		w.cancelCompacted(now.Compacted)
	case w.next <= s.hub.revision || w.next == now.Compacted:
		// The watch needs history. A watch that starts exactly at the compact revision is also
		// treated as behind. Its first events must be sent without the previous values of their
		// keys, which are compacted, and only replay leaves those out.
		w.moveTo(&s.behind)
	default:
		w.moveTo(&s.hub.live)
	}
}

// Refuse answers a request for a watch that is not created.
func (s *Stream) Refuse(reason string, now Position) {
	s.push(Response{
		ID:       NoID,
		Revision: s.current(now),
		Created:  true,
		Canceled: true,
		Reason:   reason,
	})
}

// Cancel ends a watch. An unknown id gets no answer.
func (s *Stream) Cancel(id int64, now Position) {
	if w := s.watches[id]; w != nil {
		w.moveTo(nil)
		delete(s.watches, id)

		// A map keeps the memory of deleted entries, and no limit counts that memory. So rebuild
		// the map when it has shrunk to an eighth of its peak.
		if len(s.watches) < s.peakWatches/8 {
			s.watches, s.peakWatches = maps.Collect(maps.All(s.watches)), len(s.watches)
		}
		s.weight -= w.weight
		s.memory -= w.memory
		s.push(Response{ID: id, Revision: s.current(now), Canceled: true})
	}
}

// current returns the latest revision that either the caller or the hub knows of.
func (s *Stream) current(now Position) int64 { return max(now.Revision, s.hub.revision) }

// Take empties the queue and returns its responses, which must be sent in order. The caller may
// read them while another goroutine uses the hub.
func (s *Stream) Take() []Response {
	s.answerProgress()
	return s.take()
}

// Behind reports whether a watch is behind, and from which revision CatchUp needs the history.
func (s *Stream) Behind() (from int64, behind bool) {
	for _, w := range s.behind.all() {
		if !behind || w.next < from {
			from, behind = w.next, true
		}
	}
	return from, behind
}

// CatchUp queues the events of b for the watches that are behind. It queues whole revisions, and
// stops once it has added the stream's maxBytes. A watch that reaches the hub's revision becomes
// live. A watch that needs a compacted revision is canceled.
func (s *Stream) CatchUp(b Batch) { s.catchUp(b, nil) }

// catchUp is CatchUp for the watches of l, or for all that are behind if l is nil. A Leap is a plan
// to read only the key ranges of some watches, so b may lack the events of the other watches.
func (s *Stream) catchUp(b Batch, l *Leap) {
	// The batch lacks the previous values of the keys, and some watch needs them. Ignore the batch.
	if b.NoPrev && s.hub.WantsPrev() {
		return
	}
	s.cancelCompactedWatches(&b)
	through := s.queueBatch(b, l)
	s.reserveQueued()
	s.advanceServed(b.From, through, l)
}

// cancelCompactedWatches cancels the watches that are behind and need a compacted revision.
func (s *Stream) cancelCompactedWatches(b *Batch) {
	for _, w := range s.behind.all() {
		if w.next >= b.Compacted {
			continue
		}
		// A watch that was live and has only fallen behind is spared for as long as the replica
		// still has its events.
		eventsAreGone := b.gone() && w.next <= b.From
		if !w.wasLive || eventsAreGone {
			w.cancelCompacted(b.Compacted)
		}
	}
}

// queueBatch queues whole revisions of b until it has added maxBytes, or memory is refused. The
// first revision with events for the stream is always taken. It returns the last revision that it
// has covered.
func (s *Stream) queueBatch(b Batch, l *Leap) (through int64) {
	bytesBefore := s.bytes
	for rest := b.Events; len(rest) > 0; {
		var events []Event
		events, rest = firstRevision(rest)
		if !s.hasRoomFor(events, s.bytes-bytesBefore) {
			return events[0].Revision - 1
		}
		for i := range events {
			s.hub.matches = s.behind.root.appendMatches(s.hub.matches[:0], events[i].Key)
			if len(s.hub.matches) > 0 {
				s.replay(&events[i], b, l)
			}
		}
	}
	return b.Through
}

// hasRoomFor reports whether a catch-up that has queued addedBytes so far may also queue events. If
// anything was queued before, it reserves the memory for them.
func (s *Stream) hasRoomFor(events []Event, addedBytes int) bool {
	if addedBytes >= s.maxBytes {
		return false
	}
	const inUse = false
	return addedBytes <= 0 || s.tryReserve(s.bytes+queuedSize(events), inUse)
}

// advanceServed moves the watches of l past the revisions from to through, which were queued for
// them. A watch that has caught up with the hub becomes live.
func (s *Stream) advanceServed(from, through int64, l *Leap) {
	for _, w := range s.behind.all() {
		if w.next < from || w.next > through || !l.has(w) {
			continue
		}
		// A queued response that can still take events now covers all revisions up to through.
		if r := s.openResponse(w); r != nil {
			r.Revision = through
		}
		w.next = through + 1
		if w.next > s.hub.revision {
			w.moveTo(&s.hub.live)
		}
	}
}

// replay queues e, an event of b, for the watches in s.hub.matches. It skips those that do not
// belong to l, and those that still need revisions before b.
func (s *Stream) replay(e *Event, b Batch, l *Leap) {
	// The watches share at most two copies of e, which are made when first needed.
	var shared, withoutPrev *Event
	defer clear(s.hub.matches)
	for _, w := range s.hub.matches {
		switch {
		case w.next < b.From || !w.wants(e) || !l.has(w):
			// The event is not for this watch.
		case e.Revision <= max(b.Compacted, w.compacted) && !w.wasLive:
			// Leave out Prev, the key's record before the event. It is compacted, and the response
			// must not depend on whether a replica happens to have it still.
			if withoutPrev == nil {
				withoutPrev = (&Event{
					Key:      e.Key,
					Revision: e.Revision,
					Deleted:  e.Deleted,
					KV:       e.KV,
				}).clone()
			}
			s.deliver(w, withoutPrev)
		default:
			if shared == nil {
				shared = e.clone()
			}
			s.deliver(w, shared)
		}
	}
}
