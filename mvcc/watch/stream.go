package watch

import "maps"

// NoID is the watch id in a response that concerns no single watch: a refusal to create one, or the
// answer to a progress request.
const NoID = -1

// The reasons for a refusal. Clients compare them with etcd's.
const (
	reasonNegative  = "etcdserver: mvcc: required revision has been compacted"
	reasonEmpty     = "mvcc: watcher range is empty"
	reasonDuplicate = "mvcc: duplicate watch ID provided on the WatchStream"
)

// Position is the current revision of a keyspace and its compact revision, as well as the caller
// knows them. It may be ahead of the hub or lag.
type Position struct{ Revision, Compacted int64 }

// Stream holds the watches of one client's stream, and the responses that wait to be sent. All
// streams of a keyspace share a Hub, which hands out the new events. The hub's revision is the last
// that it has published.
//
// Each watch has a next revision, which is the lowest that it still needs. A watch is in one of two
// indexes:
//
//   - A live watch has all events up to the hub's revision, and Hub.Publish feeds it.
//   - A watch that is behind needs older events, because it began in the past or its stream's queue
//     was full. The caller reads the history from the revision that Behind names, and passes it to
//     CatchUp as a Batch. A batch has all events of the revisions From to Through.
//
// The caller empties the queue with Take, and sends the responses.
type Stream struct {
	queue
	hub     *Hub
	watches map[int64]*watch
	peak    int // the most entries that the map watches has had
	behind  index
	nextID  int64
	// weight and memory are the sums that Weight and Memory return.
	weight          int
	memory          int64
	pendingProgress int   // progress requests without an answer
	wanted          int64 // the lowest revision with which those requests may be answered
	waits           bool  // the stream is in hub.waiting
}

// Open begins a stream. Once maxBytes wait in its queue, it takes no further revision from Publish.
// The hub calls wake when Take may have something new. wake must not call the hub.
func (h *Hub) Open(maxBytes int, wake func()) *Stream {
	return &Stream{
		hub:     h,
		watches: map[int64]*watch{},
		queue:   queue{maxBytes: maxBytes, wake: wake},
	}
}

// Meter makes the stream report the memory of its queue to reserve. The bytes stay reserved until
// the next Take. reserve must not call the hub. It is called in two ways:
//
//   - With exist false, the stream asks before it queues a revision. If reserve returns false, the
//     queue counts as full.
//   - With exist true, the bytes are queued already, so reserve must count them and return true.
//     Such bytes are the first revision of a CatchUp and the events given to Stream.Pass, for which
//     the caller must have had memory.
func (s *Stream) Meter(reserve func(bytes int, exist bool) (counted bool)) { s.reserve = reserve }

// Close ends all watches without a response.
func (s *Stream) Close() {
	for _, w := range s.watches {
		w.moveTo(nil)
	}
	clear(s.watches)
	s.weight, s.memory = 0, 0
	s.stopWaiting()
}

// Weight is the sum of Request.Weight over the watches that the client has not canceled.
func (s *Stream) Weight() int { return s.weight }

// Memory is the sum of Request.Memory over the same watches.
func (s *Stream) Memory() int64 { return s.memory }

// Create begins a watch or refuses it, and queues the answer.
func (s *Stream) Create(r Request, now Position) {
	key, end := r.keys()
	switch {
	case r.Start < 0:
		s.Refuse(reasonNegative, now)
		return
	case !end.above([]byte(key)):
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
	}
	if r.Start == 0 {
		w.next = s.current(now) + 1
	}

	s.watches[w.id] = w
	s.peak = max(s.peak, len(s.watches))
	s.weight += w.weight
	s.memory += w.memory
	s.push(Response{ID: w.id, Revision: s.current(now), Created: true})
	switch {
	case w.next < now.Compacted:
		w.cancelCompacted(now.Compacted)
	case w.next <= s.hub.revision || w.next == now.Compacted:
		// The watch needs history. A watch that starts exactly at the compact revision is also
		// treated as behind. Its first events must lack their previous records, and only replay
		// leaves those out.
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

		// A map keeps the memory of deleted entries, which nothing accounts for, so rebuild it when
		// it has shrunk much.
		if len(s.watches) < s.peak/8 {
			s.watches, s.peak = maps.Collect(maps.All(s.watches)), len(s.watches)
		}
		s.weight -= w.weight
		s.memory -= w.memory
		s.push(Response{ID: id, Revision: s.current(now), Canceled: true})
	}
}

func (s *Stream) current(now Position) int64 { return max(now.Revision, s.hub.revision) }

// Take empties the queue. The responses must be sent in order. They may be read while the hub is
// in use.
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

// CatchUp queues events of b for the watches that are behind: whole revisions, until it has added
// the stream's maxBytes. A watch that reaches the hub becomes live. One that needs a compacted
// revision is canceled.
func (s *Stream) CatchUp(b Batch) { s.catchUp(b, nil) }

// catchUp is CatchUp for the watches of l, or for all that are behind if l is nil. A Leap is a plan
// to read only the key ranges of some watches, so b may lack the events of the other watches.
func (s *Stream) catchUp(b Batch, l *Leap) {
	// The batch lacks the events' previous records, which some watch needs. Ignore it.
	if b.NoPrev && s.hub.WantsPrev() {
		return
	}
	for _, w := range s.behind.all() {
		// Cancel the watches that need a compacted revision. A watch that was live and has only
		// fallen behind is spared for as long as the replica still has its events. It is canceled
		// only if the batch shows that revision b.From is gone, and the watch needs that revision
		// or an earlier one.
		if w.next < b.Compacted && (!w.wasLive || b.gone() && w.next <= b.From) {
			w.cancelCompacted(b.Compacted)
		}
	}

	// Queue whole revisions until this call has added maxBytes, or memory is refused. The first
	// revision with events for the stream is always taken.
	through, bytesBefore := b.Through, s.bytes
	for rest := b.Events; len(rest) > 0; {
		var events []Event
		events, rest = firstRevision(rest)
		addedBytes := s.bytes - bytesBefore
		if addedBytes >= s.maxBytes || addedBytes > 0 && !s.tryReserve(s.bytes+queuedSize(events), false) {
			through = events[0].Revision - 1
			break
		}
		for i := range events {
			s.hub.matches = s.behind.root.appendMatches(s.hub.matches[:0], events[i].Key)
			if len(s.hub.matches) > 0 {
				s.replay(&events[i], b, l)
			}
		}
	}

	s.reserveExisting()

	// Advance the watches that were served: those of l whose next revision lay in the queued part
	// of b. Such a watch's last response, if it is still open for events, now reaches to that
	// part's end. A watch that has caught up with the hub becomes live.
	for _, w := range s.behind.all() {
		if w.next < b.From || w.next > through || !l.has(w) {
			continue
		}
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
		case e.Revision <= b.Compacted && !w.wasLive:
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
