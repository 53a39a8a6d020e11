package watch

// Request is etcd's WatchCreateRequest.
type Request struct {
	// ID 0 lets the stream choose.
	ID int64
	// An empty End means Key alone. End "\x00" means all keys from Key on.
	Key, End []byte
	// Start is the first revision. 0 means the one after the current revision.
	Start int64
	Options
}

// Options say what a watch is sent.
type Options struct {
	NoPut, NoDelete, PrevKV, Fragment, ProgressNotify bool
}

// Weight is what the watch counts towards a limit on watches: one, and one more for each KiB of
// its keys.
func (r Request) Weight() int { return 1 + (len(r.Key)+len(r.End))>>10 }

// Memory is how many bytes to count for the watch: its structures, and its keys as the allocator
// may round them up.
func (r Request) Memory() int64 { return max(1<<10, 512+int64(len(r.Key)+len(r.End))*5/4) }

// keys returns the watched range in one form: from key up to, but without, end. An empty end is
// above all keys.
func (r Request) keys() (key string, end bound) {
	key = string(r.Key)
	if key == "" {
		key = "\x00"
	}
	switch string(r.End) {
	case "":
		// A single key is the range up to the next possible key. Both strings share their bytes,
		// since Weight counts them only once.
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
// has all events up to the hub's revision, and the hub then feeds it. Otherwise it is "behind",
// because it began in the past or its client was slow, and its stream reads the history for it.
//
// A watch that is behind catches up in one of two ways. A walk reads all events and filters them. A
// Leap reads only the events of the watched keys. A Sieve is the hub's way to pass over a very
// large revision, so that only the watches that want a part of it fall behind.
type watch struct {
	Options
	stream *Stream
	id     int64
	serial uint64
	weight int
	memory int64
	key    string
	end    bound
	start  int64
	// next is the lowest revision whose events the watch still needs. For a live watch it may be
	// out of date, since that also has all events up to the hub's revision.
	next int64
	// in is the index that holds the watch: Hub.live or Stream.behind. It is nil once the watch is
	// canceled.
	in *index
	// open is the number of the watch's last response with events, counted from 1 on its stream.
	// Further events are added to that response while it still waits in the stream's queue.
	open int64
	// busy is set if the watch had an event since the last Tick.
	busy bool
	// wasLive is set once the watch has been live and has fallen behind. A compaction then does not
	// cancel it for as long as a replica has its events.
	wasLive bool
	// walks is set while the watch must catch up by a walk, and is left out of leaps.
	walks bool
	// leap and sieve are the serial numbers of the last Leap and Sieve that included the watch.
	leap, sieve uint64
}

func (w *watch) wants(e *Event) bool {
	filtered := w.NoPut
	if e.Deleted {
		filtered = w.NoDelete
	}
	return e.Revision >= w.next && !filtered
}

// moveTo moves the watch to another index, or takes it out of all if to is nil.
func (w *watch) moveTo(to *index) {
	if w.in != nil {
		w.in.remove(w)
		w.stream.hub.count(w, -1)
	}
	w.in, w.walks = to, false
	if to != nil {
		to.add(w)
		w.stream.hub.count(w, 1)
	}
}

// fallBehind takes a live watch off the hub. Its stream must then read the history for it, from
// revision on.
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
