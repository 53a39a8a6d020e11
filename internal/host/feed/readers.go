package feed

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
)

const (
	// resyncTime is how long the log is held for a reader that has to load the state again.
	resyncTime = 5 * time.Minute
	// maxResyncs bounds such holds on one group, since clients may keep sending old cursors.
	maxResyncs = 4096
)

// Readers are the readers of all groups at one node. The zero value is ready, and all methods are
// safe for concurrent use.
type Readers struct {
	mu     sync.Mutex
	groups map[wire.GroupID]*group // only those with readers or resyncs
	closed bool
}

// group is what the readers of one group have in common.
type group struct {
	id wire.GroupID
	// Readers.mu guards these two.
	readers map[*Reader]struct{}
	resyncs []*resync // oldest first

	reads sharedReads
}

// resync holds a log after an index for a reader that has ended, and is expected back.
type resync struct {
	after  wire.Index
	expiry *time.Timer
}

// Reader is one open iterator. Only one goroutine may use it.
type Reader struct {
	all   *Readers
	group *group
	// neededAfter is the index after which the reader has yet to read the log.
	neededAfter atomic.Uint64
	// openedAt is the number of shared reads that had ended when the reader was opened.
	openedAt uint64
}

// Open returns a reader that begins after the given cursor, and holds the log from there on. The
// caller must close it.
func (rs *Readers) Open(after Cursor) *Reader {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	g := rs.groups[after.Group]
	if g == nil {
		g = &group{id: after.Group, readers: map[*Reader]struct{}{}}
		if rs.groups == nil {
			rs.groups = map[wire.GroupID]*group{}
		}
		rs.groups[g.id] = g
	}
	r := &Reader{all: rs, group: g, openedAt: g.reads.addReader()}
	r.neededAfter.Store(uint64(after.Index))
	g.readers[r] = struct{}{}
	return r
}

// Close releases the log that r holds.
func (r *Reader) Close() {
	r.group.reads.removeReader()
	r.all.mu.Lock()
	defer r.all.mu.Unlock()
	delete(r.group.readers, r)
	r.all.forgetIfUnused(r.group)
}

// HoldForResync is called before Close for a reader that has to load the state again. It holds the
// log after the given index for resyncTime. A later Open does not end that, since it may be
// another reader's.
//
// Nothing else holds the log between the query for the state and the next Open. If loading the
// state takes longer than a busy group keeps its entries, every new cursor would come too late.
func (r *Reader) HoldForResync(after wire.Index) {
	rs, g := r.all, r.group
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.closed || len(g.resyncs) == maxResyncs {
		return
	}
	hold := &resync{after: after}
	hold.expiry = time.AfterFunc(resyncTime, func() {
		rs.mu.Lock()
		defer rs.mu.Unlock()
		if i := slices.Index(g.resyncs, hold); i >= 0 {
			g.resyncs = slices.Delete(g.resyncs, i, i+1)
			rs.forgetIfUnused(g)
		}
	})
	g.resyncs = append(g.resyncs, hold)
}

// forgetIfUnused drops g if nothing holds its log. The caller holds rs.mu.
func (rs *Readers) forgetIfUnused(g *group) {
	if len(g.readers) == 0 && len(g.resyncs) == 0 {
		delete(rs.groups, g.id)
	}
}

// NeededAfter returns the index after which readers need the log of group id, if any do.
func (rs *Readers) NeededAfter(id wire.GroupID) (after wire.Index, needed bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	g := rs.groups[id]
	if g == nil {
		return 0, false
	}
	after = wire.MaxNumber
	for r := range g.readers {
		after = min(after, wire.Index(r.neededAfter.Load()))
	}
	for _, hold := range g.resyncs {
		after = min(after, hold.after)
	}
	return after, true
}

// Close stops the timers of a node that closes.
func (rs *Readers) Close() {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	rs.closed = true
	for _, g := range rs.groups {
		for _, hold := range g.resyncs {
			hold.expiry.Stop()
		}
	}
}
