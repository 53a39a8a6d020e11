package watch

const (
	// responseBytes is the size at which a response is full. The events of one revision are never
	// split, so a response may exceed it.
	responseBytes = 256 << 10
	// maxPreallocated limits the capacity of a newly allocated list of responses.
	maxPreallocated = 1024

	// minMeteredBytes is the size from which a queue asks for a reservation of its memory. A
	// smaller queue is not worth reserving, because its stream takes more memory than that.
	minMeteredBytes = 16 << 10

	// These are the bytes that a queue counts for the bookkeeping of each event, response and run,
	// in addition to the keys and values.
	eventCost    = 104
	responseCost = 128
	runCost      = 16
)

// queue holds the responses of a stream until the caller takes them. A stream has many watches, and
// each response belongs to one watch.
//
// The queue stores an event once, in events, however many watches get it. A response refers to its
// events by runs, which are ranges of that list. For example, a response with the events 0, 1 and 4
// has the runs [0, 2) and [4, 5).
//
// Responses are numbered from 1 over the life of the stream, so responses[i] has the number
// taken+i+1. A watch remembers the number of its last response in watch.lastResponse, and adds
// further events to that response until it is full or sealed. A response is sealed once the caller
// has taken it, or a progress notification has been queued behind it.
//
// The memory of the queue has two bounds. From maxBytes on, the queue is full. Besides, the caller
// may supply the function reserve, which the queue asks before it grows, and which may refuse.
type queue struct {
	maxBytes int
	// wake tells the caller that the queue has become non-empty.
	wake func()
	// reserve asks the caller for memory (see Stream.Meter). It is nil if memory is not metered.
	reserve func(bytes int, inUse bool) bool
	// reserved is how many bytes reserve has counted since the queue was last empty.
	reserved         int
	responses        []Response
	events           []*Event
	spareRuns        []run // preallocated space for the first run of each coming response
	bytes            int   // the memory that the queued responses and events take
	taken            int64 // how many responses were taken so far
	lastTakeCount    int   // the responses of the last take, at most maxPreallocated
	sealedThrough    int64 // the responses up to this number take no more events
	admittedRevision int64 // the last revision that Publish began to queue
}

// admit reports whether Publish, which hands new events to the watches, may queue an event of the
// given revision. bytes is the size of all events of that revision. admit decides at the revision's
// first event: the queue must not be full, and the bytes must be reserved. It then admits the other
// events without a check, so that a revision is queued whole or not at all.
func (q *queue) admit(revision int64, bytes int) bool {
	if q.admittedRevision == revision {
		return true
	}
	const inUse = false
	if q.bytes >= q.maxBytes || !q.tryReserve(q.bytes+bytes, inUse) {
		return false
	}
	q.admittedRevision = revision
	return true
}

// tryReserve raises the queue's reservation to a total of bytes, and reports whether it could. If
// inUse is set, the memory is allocated already, so reserve only counts it and cannot refuse. A
// short queue needs no reservation.
func (q *queue) tryReserve(bytes int, inUse bool) bool {
	if q.reserve == nil || bytes < minMeteredBytes || bytes <= q.reserved {
		return true
	}
	if !q.reserve(bytes-q.reserved, inUse) {
		return false
	}
	q.reserved = bytes
	return true
}

// reserveQueued makes the reservation cover all that is already queued. It cannot fail.
func (q *queue) reserveQueued() { q.tryReserve(q.bytes, true) }

// queuedSize returns an upper bound on the bytes that events take in a queue, not counting the
// responses that refer to them.
func queuedSize(events []Event) (bytes int) {
	for i := range events {
		bytes += eventCost + events[i].size()
	}
	return bytes
}

// push queues r and returns its number.
func (q *queue) push(r Response) int64 {
	if q.responses == nil {
		q.responses = make([]Response, 0, q.lastTakeCount)
	}
	q.responses = append(q.responses, r)
	q.bytes += responseCost
	if len(q.responses) == 1 {
		q.wake()
	}
	return q.taken + int64(len(q.responses))
}

// pushProgress queues a progress notification, which tells the watch id that it has all events up
// to revision. It seals the earlier responses, so that no later event is added to them and sent
// ahead of the notification.
func (q *queue) pushProgress(id, revision int64) {
	q.sealedThrough = q.push(Response{ID: id, Revision: revision})
}

// openResponse returns the last response of w if events may still be added to it, and
// otherwise nil.
func (q *queue) openResponse(w *watch) *Response {
	if w.lastResponse <= q.sealedThrough {
		return nil
	}
	return &q.responses[w.lastResponse-q.taken-1]
}

// deliver queues e for w. It adds e to the watch's open response, and begins a new one if there is
// none, or if that is full and e begins another revision.
func (q *queue) deliver(w *watch, e *Event) {
	// Store the event, unless it has just been stored for another watch.
	if n := len(q.events); n == 0 || q.events[n-1] != e {
		q.events = append(q.events, e)
		q.bytes += eventCost + e.size()
	}

	r := q.openResponse(w)
	if r == nil || (r.Revision != e.Revision && r.bytes+e.size() > responseBytes) {
		w.lastResponse = q.push(Response{
			ID:       w.id,
			prevKV:   w.PrevKV,
			fragment: w.Fragment,
			runs:     q.allocRun(),
		})
		r = q.openResponse(w)
	}

	// The periodic Stream.Tick sends progress notifications to idle watches. hadEvent tells it that
	// this watch has had an event.
	r.Revision, w.hadEvent = e.Revision, true
	w.lastHeard, w.mayRepeat = e.Revision, false
	r.bytes += e.size()
	q.addLastEventTo(r)
}

// addLastEventTo makes the last of q.events a part of r. It extends the last run of r if that ends
// just before the event, and otherwise begins a new run.
func (q *queue) addLastEventTo(r *Response) {
	at := len(q.events) - 1
	if n := len(r.runs); n > 0 && r.runs[n-1].end == at {
		r.runs[n-1].end++
		return
	}
	r.runs = append(r.runs, run{begin: at, end: at + 1})
	q.bytes += runCost
}

// allocRun returns an empty list with space for one run. Most responses need no more, so this saves
// them an allocation each.
func (q *queue) allocRun() (empty []run) {
	if len(q.spareRuns) == 0 {
		q.spareRuns = make([]run, max(q.lastTakeCount, 1))
	}
	empty = q.spareRuns[:0:1]
	q.spareRuns = q.spareRuns[1:]
	return empty
}

// take empties the queue, and returns its responses.
func (q *queue) take() []Response {
	responses := q.responses
	if responses == nil {
		return nil
	}

	for i := range responses {
		// The runs of each response are ranges of this shared list.
		responses[i].events = q.events
	}
	q.reserveQueued()
	// A reservation lasts until the responses are taken, so the empty queue begins without one.
	q.reserved = 0
	q.taken += int64(len(responses))
	q.lastTakeCount = min(len(responses), maxPreallocated)
	q.responses = nil
	q.events = nil
	q.spareRuns = nil
	q.bytes = 0
	q.sealedThrough = q.taken
	return responses
}
