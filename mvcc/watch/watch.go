package watch

// Request is etcd's WatchCreateRequest.
type Request struct {
	// ID is the watch's id on its stream. If it is 0, the stream chooses one.
	ID int64
	// Key and End are the watched range. An empty End means Key alone, and "\x00" means all keys
	// from Key on.
	Key, End []byte
	// Start is the first revision. 0 means the one after the current revision.
	Start int64
	Options
}

// Options are etcd's options of a watch. NoPut and NoDelete filter out events of those kinds.
// PrevKV adds the previous value to each event. Fragment allows a large response to be split.
// ProgressNotify asks for periodic responses while there are no events.
type Options struct {
	NoPut, NoDelete, PrevKV, Fragment, ProgressNotify bool
}

// Weight returns how much the watch counts towards a limit on the number of watches: one, and one
// more for each KiB of its keys.
func (r Request) Weight() int { return 1 + (len(r.Key)+len(r.End))>>10 }

// Memory returns the bytes to count for the watch, which are at least 1 KiB. It allows 512 bytes
// for the watch's structures, and adds a quarter to the size of its keys, because the allocator
// rounds sizes up.
func (r Request) Memory() int64 { return max(1<<10, 512+int64(len(r.Key)+len(r.End))*5/4) }

// keys converts etcd's ways of giving a range to a single form: from key up to, but not including,
// end. An empty end means that there is no upper bound.
func (r Request) keys() (key string, end bound) {
	key = string(r.Key)
	if key == "" {
		key = "\x00"
	}
	switch string(r.End) {
	case "":
		// A single key is the range up to the next possible key. key is returned as a substring of
		// end, so that the bytes are in memory only once, as Weight and Memory assume.
		next := key + "\x00"
		return next[:len(key)], bound(next)
	case "\x00":
		return key, ""
	}
	return key, bound(r.End)
}

// watch is one watch of a client's stream.
//
// The keyspace's Hub hands each new event to the watches that want it. A watch is "live" while it
// has received all its events up to the hub's revision, and the hub then feeds it. Otherwise it is
// "behind", because it began in the past or its client was slow. Its stream then reads the
// keyspace's history for it.
type watch struct {
	Options
	stream *Stream
	id     int64  // the client's name for the watch, which the client may reuse
	serial uint64 // unique in the hub
	// compacted is the keyspace's compact revision when the watch was created. A batch may name an
	// earlier one, if it comes from a cache or from a replica that lags.
	compacted int64
	weight    int    // from Request.Weight
	memory    int64  // from Request.Memory
	key       string // the first key of the watched range
	end       bound  // the exclusive end of that range
	start     int64  // Request.Start, which is 0 for a watch that starts at the present
	// next is the lowest revision whose events the watch may still need. It is not kept up to date
	// while the watch is live.
	next int64
	// in is the index, a search tree of watches by key, that holds this watch: Hub.live or
	// Stream.behind. It is nil once the watch is canceled.
	in *index
	// lastResponse identifies the watch's last response with events. It is the number of that
	// response among all responses of the stream, counted from 1, or 0 if there is none. While that
	// response still waits in the stream's queue, further events are added to it.
	lastResponse int64
	// lastHeard is the revision of the watch's last queued event, or of a later notification by
	// PrepareResumption, or else the one at which it began. A client that has heard of no later
	// revision resumes the watch there.
	lastHeard int64
	// mayRepeat is set while a resumed watch might get events of the revision lastHeard, which is
	// from before it began (resumption.go).
	mayRepeat bool
	// hadEvent is set if the watch has had an event since the last Stream.Tick. It then needs no
	// progress notification.
	hadEvent bool
	// wasLive is set once the watch has fallen behind after being live. A compaction does not
	// cancel such a watch as long as some replica still has its events.
	wasLive bool
	// mustWalk is set while the watch is left out of leaps. It then catches up by a "walk", which
	// reads all events of the history and filters them. A Leap reads only the events of the watched
	// keys.
	mustWalk bool
	// leap and sieve identify the last Leap and the last Sieve that included the watch, by their
	// serial numbers. A Sieve finds the watches that want a part of a very large revision, which
	// the hub does not hand out itself. Those fall behind, and the others stay live (large.go).
	leap, sieve uint64
}

// wants reports whether w still needs e's revision, and does not filter out its kind of event. It
// does not look at the key.
func (w *watch) wants(e *Event) bool {
	filtered := w.NoPut
	if e.Deleted {
		filtered = w.NoDelete
	}
	return e.Revision >= w.next && !filtered
}

// moveTo moves the watch to another index, or to none if to is nil. It keeps the hub's counts of
// watches up to date.
func (w *watch) moveTo(to *index) {
	if w.in != nil {
		w.in.remove(w)
		w.stream.hub.count(w, -1)
	}
	w.in, w.mustWalk = to, false
	if to != nil {
		to.add(w)
		w.stream.hub.count(w, 1)
	}
}

// fallBehind makes a live watch a watch that is behind. Its stream must then read the history for
// it, from revision on.
func (w *watch) fallBehind(revision int64) {
	w.next, w.wasLive = revision, true
	w.moveTo(&w.stream.behind)
	// Wake the stream to read the history. Its queue may be empty, so nothing else would.
	w.stream.wake()
}

// cancelCompacted cancels a watch that needs a compacted revision. As in etcd, the header has no
// revision, and the id stays taken until the client cancels too.
func (w *watch) cancelCompacted(compacted int64) {
	w.moveTo(nil)
	w.stream.push(Response{ID: w.id, Canceled: true, Compacted: compacted})
}
