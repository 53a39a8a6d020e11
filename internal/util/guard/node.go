package guard

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

const (
	// After a panic, RunWithBackoff skips the work for minBackoff. That doubles with each further
	// panic, up to maxBackoff.
	minBackoff = time.Second
	maxBackoff = time.Minute
	// logInterval is the least time between two log lines about panics in the same work of the same
	// group. Without a limit, clients could flood the log by repeating a request that panics.
	logInterval = time.Minute
	// recordTTL is how long a Record is kept after its last panic.
	recordTTL = 24 * time.Hour
)

// NoGroup stands for work that all keyspaces share, or whose keyspace is not known.
const NoGroup wire.GroupID = 0

// ErrLeftClosed is the error of a replica that the operator has told the node not to open.
var ErrLeftClosed = errors.New("the keyspace is left closed at this node (--leave-closed)")

// Guard catches the panics in one node's work for its keyspaces, so that a bug which one keyspace
// meets does not end the node for all. It turns each panic into an error of type *Fault, and
// "reports" it: it logs it, and keeps a Record for each group and kind of work. The methods differ
// in what happens afterwards:
//
//   - Recover, Do and Try only catch and report.
//   - RunWithBackoff and RunUnlessSuspended also skip the work for a while, until a backoff has
//     passed.
//   - Loop runs the work again.
//
// An operator has two ways to contain a keyspace that keeps causing panics. A keyspace that is
// suspended refuses its clients, and RunUnlessSuspended does not retry its work. A keyspace that
// the operator has told this node not to open (--leave-closed) is "left closed", and gets no work
// at all. The Guard knows both kinds.
//
// Its methods are safe for concurrent use. A nil Guard catches panics too, and reports nothing.
type Guard struct {
	// Log is required. Name returns the name of a keyspace, and IsSuspended whether it is
	// suspended. Those two may be nil.
	Log         *slog.Logger
	Name        func(wire.GroupID) string
	IsSuspended func(wire.GroupID) bool

	total      atomic.Uint64
	leftClosed sync.Map // its keys are the groups that are left closed

	mu      sync.Mutex
	records map[task]Record
}

// task identifies one kind of work for one group. It is the key of a Record.
type task struct {
	group wire.GroupID
	work  string
}

// Record sums up the panics of one kind of work for one group.
type Record struct {
	// Fault is the latest panic, and Last is its time. Count counts all the panics.
	Fault *Fault
	Last  time.Time
	Count int

	// logged is when a panic of this work was last logged.
	logged  time.Time
	backoff time.Duration
	// failing is set by a panic, and cleared when RunWithBackoff has run the work without one.
	failing bool
}

// Recover must be deferred. It stops a panic, reports it, and stores a *Fault in *err unless err is
// nil. work is a noun for messages, such as "the flush".
//
// If there is no panic, Recover looks at *err, the error that the deferring function is returning.
// That may be a Fault which the function Catch has made from a panic in another goroutine. Recover
// then reports it.
func (g *Guard) Recover(id wire.GroupID, work string, err *error) {
	if r := recover(); r != nil {
		f := g.report(id, work, faultOf(r))
		if err != nil {
			*err = f
		}
	} else if err != nil && *err != nil {
		// A Fault without Work comes from Catch, and has not been reported yet.
		if f, ok := errors.AsType[*Fault](*err); ok && f.Work == "" {
			*err = g.report(id, work, f)
		}
	}
}

// Do calls f under Recover.
func (g *Guard) Do(id wire.GroupID, work string, f func() error) (err error) {
	defer g.Recover(id, work, &err)
	return f()
}

// Try is like Do, for work that returns no error.
func (g *Guard) Try(id wire.GroupID, work string, f func()) {
	defer g.Recover(id, work, nil)
	f()
}

// RunWithBackoff is like Do, for work that the node repeats periodically. After a panic, the work
// is skipped until a backoff has passed. During that time RunWithBackoff returns the panic's Fault
// and does not call f.
func (g *Guard) RunWithBackoff(id wire.GroupID, work string, f func() error) error {
	t := task{id, work}
	before := g.recordOf(t)
	if before.failing && time.Since(before.Last) < before.backoff {
		return before.Fault
	}
	err := g.Do(id, work, f)
	if before.failing {
		g.mu.Lock()
		defer g.mu.Unlock()
		// The recorded fault is still the old one, so this attempt has not panicked.
		if r := g.records[t]; r.Fault == before.Fault {
			r.failing = false
			g.records[t] = r
		}
	}
	return err
}

// RunUnlessSuspended is like RunWithBackoff, except that work which has panicked is not tried again
// while its keyspace is suspended. Work that brings replicas back into service must continue during
// a suspension, and so must use RunWithBackoff.
func (g *Guard) RunUnlessSuspended(id wire.GroupID, work string, f func() error) error {
	if r := g.recordOf(task{id, work}); r.failing && g.Suspended(id) {
		return r.Fault
	}
	return g.RunWithBackoff(id, work, f)
}

// Loop calls loop, and after each panic calls it again, until loop returns or ctx ends. All
// keyspaces depend on such a loop, so the backoff does not grow.
func (g *Guard) Loop(ctx context.Context, work string, loop func()) {
	for {
		fault := g.Do(NoGroup, work, func() error {
			loop()
			return nil
		})
		if fault == nil || syncutil.Sleep(ctx, minBackoff) != nil {
			return
		}
	}
}

// RecordCaught records a panic that the caller has caught with this package's function Call or Run,
// and has logged already. It ignores any other error.
func (g *Guard) RecordCaught(id wire.GroupID, work string, err error) {
	// Call and Run describe a panic by an *Abort. A *Fault wraps an *Abort too, but Recover records
	// each Fault, so skip it here.
	if abort, ok := errors.AsType[*Abort](err); ok && g != nil && !errors.As(err, new(*Fault)) {
		g.record(&Fault{Group: id, Work: work, abort: abort})
	}
}

// report fills in the group, keyspace and work of a fault, records it and logs it. A fault whose
// Work is set was reported before, and is returned unchanged.
func (g *Guard) report(id wire.GroupID, work string, caught *Fault) *Fault {
	if caught.Work != "" {
		return caught
	}
	f := &Fault{Group: cmp.Or(caught.Group, id), Work: work, abort: caught.abort}
	if g == nil {
		return f
	}
	if count, log := g.record(f); log {
		g.Log.Error("recovered from a panic, and the node keeps running",
			"group", f.Group, "error", f, "count", count, "stack", string(f.abort.Stack))
	}
	return f
}

// record sets f.Keyspace, adds f to the Record of its work, and doubles the backoff. It returns the
// number of panics in that Record, and whether a line in the log is due.
func (g *Guard) record(f *Fault) (count int, log bool) {
	if g.Name != nil {
		f.Keyspace = g.Name(f.Group)
	}
	g.total.Add(1)
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.records == nil {
		g.records = map[task]Record{}
	}

	r := g.records[task{f.Group, f.Work}]
	r.Fault = f
	r.Last = time.Now()
	r.Count++
	r.backoff = min(max(2*r.backoff, minBackoff), maxBackoff)
	r.failing = true
	log = time.Since(r.logged) >= logInterval
	if log {
		r.logged = r.Last
	}
	g.records[task{f.Group, f.Work}] = r
	return r.Count, log
}

func (g *Guard) recordOf(t task) Record {
	if g == nil || g.total.Load() == 0 {
		return Record{}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.records[t]
}

// Total counts the panics since the start.
func (g *Guard) Total() uint64 { return g.total.Load() }

// Records returns the work that has panicked within a day, the latest first.
func (g *Guard) Records() []Record {
	g.mu.Lock()
	defer g.mu.Unlock()
	maps.DeleteFunc(g.records, func(_ task, r Record) bool {
		return time.Since(r.Last) > recordTTL
	})
	return slices.SortedFunc(maps.Values(g.records), func(a, b Record) int {
		return b.Last.Compare(a.Last)
	})
}

// Suspended reports whether a keyspace is suspended, so that its optional work must wait.
func (g *Guard) Suspended(id wire.GroupID) bool {
	return g != nil && g.IsSuspended != nil && g.IsSuspended(id)
}

// LeaveClosed marks a group as left closed, for as long as the node runs.
func (g *Guard) LeaveClosed(id wire.GroupID) { g.leftClosed.Store(id, nil) }

// LeftClosed reports whether this node must do no work at all for a keyspace.
func (g *Guard) LeftClosed(id wire.GroupID) bool {
	if g == nil {
		return false
	}
	_, closed := g.leftClosed.Load(id)
	return closed
}

// AllLeftClosed returns the groups that LeaveClosed was given.
func (g *Guard) AllLeftClosed() (ids []wire.GroupID) {
	for id := range g.leftClosed.Range {
		ids = append(ids, id.(wire.GroupID))
	}
	return ids
}
