package mvcc

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/internal/tree"
	"flotilla/raft/multiraft"
)

// ErrClosed says that a machine's replica has left this node, or that its Store is closed.
var ErrClosed = errors.New("the keyspace is closed on this node")

// Machine is one replica's state. The methods that are not flotilla.Durable's may be called at any
// time, from any goroutine.
//
// Three things use the state at once: Apply changes it, readers need it to hold still, and a flush
// writes it to the file. None of them should wait for another, and a crash may come at any moment.
// So the state is a series of views that never change. A view is a version of the file with two
// layers in memory on top: the sealed one, which a flush is writing, and the recent one, which
// Apply adds to. Earlier views do not see what it adds (tree.Layer). A flush seals the recent
// layer, commits it to the file, and then publishes a view without it.
//
// The invariants:
//
//   - Every view is the state after a whole batch, or after a Restore.
//   - The file's newest header describes the state after some batch too, together with that batch's
//     index. stored is a copy of it. So the file is never ahead of the view, and never holds a part
//     of a batch.
//   - A layer leaves the view only after the commit that contains it is on disk. If the commit
//     fails, the layer stays sealed and the next flush writes it first.
//   - The file at the machine's path is complete. A new one is built under newPath, and renamed
//     only after its first commit.
//   - Once err is set, no further view is published.
//
// The package comment says what follows from these for a crash.
type Machine struct {
	// Set when the machine is created.
	store        *Store
	group        flotilla.GroupID
	ownerMissing bool // the file lacked its owner when it was loaded

	// Read without a lock.
	view          atomic.Pointer[view]                // replaced only under mu
	progress      atomic.Uint64                       // see Progress
	fileSteps     atomic.Uint64                       // like progress, but commands do not raise it
	flushTarget   atomic.Int64                        // see flushBytes
	attached      atomic.Pointer[func() (end func())] // what Attach was given
	pendingFreeze atomic.Pointer[freezeRequest]       // nil unless FreezeBeside waits for a flush
	lastReadable  atomic.Pointer[readableInterval]
	chore         atomic.Int32 // what is being done to the file
	counts        countList

	pacer *pacer // nil before its first use; owned by the caller of Apply

	// The locks, in the order in which they are taken.
	fileMu  sync.Mutex // held while a file is written
	writeMu sync.Mutex // held while the next view is made
	mu      sync.Mutex // ties the view's file to its path

	// Under fileMu: what the file has, and the work on it.
	stored  head     // the head in the file's newest header
	sealed  *head    // the head that goes with the view's sealed layer; nil without one
	rewrite *rewrite // nil unless one is under way
	plan    maintenancePlan

	// Under mu: whether the machine serves, and whether it is idle.
	err    error // why the machine has stopped
	used   int64 // the tick of the last use
	active bool  // whether Tick visits it
}

var (
	_ flotilla.Durable           = (*Machine)(nil)
	_ flotilla.ConcurrentQuerier = (*Machine)(nil)
	_ flotilla.Comparable        = (*Machine)(nil)
	_ flotilla.Progressor        = (*Machine)(nil)
	_ multiraft.FileMachine      = (*Machine)(nil)
)

// view is the state after some batch. It never changes.
type view struct {
	head
	data  tree.Map
	sweep sweep
}

// dirty returns the bytes of changes that are only in memory.
func (v *view) dirty() int64 { return v.data.Recent.Bytes + v.data.Sealed.Bytes }

func (m *Machine) path() string    { return m.store.path(m.group) }
func (m *Machine) newPath() string { return m.path() + newSuffix }

func removeFile(path string) error {
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Applied implements flotilla.Durable.
func (m *Machine) Applied() flotilla.Index {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	return flotilla.Index(m.stored.applied)
}

// Progress implements flotilla.Progressor. It counts the steps of Apply, and the writes to the file
// that Apply or Freeze may wait for.
func (m *Machine) Progress() *atomic.Uint64 { return &m.progress }

// Attach implements multiraft.FileMachine. A file from an earlier version gets its owner with one
// of the next ticks.
func (m *Machine) Attach(beginRead func() (end func())) {
	m.attached.Store(&beginRead)
	if m.ownerMissing {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.touchLocked()
	}
}

func (m *Machine) beginRead() (end func()) {
	if begin := m.attached.Load(); begin != nil {
		return (*begin)()
	}
	return func() {}
}

// Close ends the replica and removes its file. A damaged file is set aside instead. Reads under
// way finish.
func (m *Machine) Close() error {
	if !m.stop() {
		return nil
	}
	err := m.dispose()
	m.store.forget(m)
	m.store.notifyEnded(m.group)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// dispose removes the file, or sets it aside if it is suspect. It syncs the directory, because a
// file that came back after a crash could meet the log of a later replica.
func (m *Machine) dispose() error {
	s := m.store
	if suspect := s.suspectReason(m.group); suspect != nil {
		s.createMu.Lock()
		defer s.createMu.Unlock()
		s.setSuspect(m.group, nil)
		return s.setAsideDamaged(m.group, suspect)
	}
	if err := os.Remove(m.path()); err != nil {
		return err
	}
	return s.syncDir(s.dir)
}

// stop releases memory and descriptors, and reports whether this call has done so.
func (m *Machine) stop() bool {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	m.dropRewrite()
	m.mu.Lock()
	defer m.mu.Unlock()
	first := m.err != ErrClosed
	m.failLocked(ErrClosed)
	return first
}

// failLocked stops the machine with err, and drops its data. Only the head stays readable. The
// caller holds m.mu.
func (m *Machine) failLocked(err error) {
	m.err = err
	m.store.counts.clear(&m.counts)
	m.swapLocked(&view{head: m.view.Load().head})
}

func (m *Machine) failure() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err
}

// publish makes v the current view. The caller holds m.writeMu.
func (m *Machine) publish(v *view) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil {
		m.swapLocked(v)
	}
	return m.err
}

// swapLocked makes v the current view, and retires the old view's file if v has another. The caller
// holds m.mu.
func (m *Machine) swapLocked(v *view) {
	old := m.view.Swap(v)
	m.store.dirty.Add(v.dirty() - old.dirty())
	if f := old.data.Stored.File; f != v.data.Stored.File {
		f.Retire()
	}
	m.touchLocked()
}

var drafts = sync.Pool{New: func() any { return new(draft) }}

// begin returns a draft of the current view, which holds the file until end.
func (m *Machine) begin() (*draft, error) {
	var v *view
	var known countSnapshot
	var failure, err error
	guard.Locked(&m.mu, func() {
		v, known, failure = m.view.Load(), m.store.counts.open(&m.counts), m.err
		err = v.data.Stored.File.Hold() // after a failure, there is no file
		m.touchLocked()
	})
	if failure != nil {
		return nil, failure
	} else if err != nil {
		return nil, m.handleFileError(v.data.Stored.File, err)
	}

	d := drafts.Get().(*draft)
	d.head = v.head
	d.data.Map = v.data
	d.sweep = v.sweep
	d.counts = known
	return d, nil
}

// end releases the draft's file. It returns the draft to the pool, unless its buffers have grown
// large or a command was left unfinished.
func (d *draft) end() {
	d.data.Stored.File.Release()
	const maxScratch = 64 << 10
	if len(d.undo) == 0 && cap(d.key)+cap(d.value)+cap(d.pair)+cap(d.undo)+cap(d.hits) <= maxScratch {
		*d = draft{
			data:  d.data.Emptied(),
			key:   d.key,
			value: d.value,
			pair:  d.pair,
			undo:  d.undo,
			hits:  d.hits,
		}
		drafts.Put(d)
	}
}

// read calls f with a draft of the current view.
func (m *Machine) read(f func(*draft) error) error {
	d, err := m.begin()
	if err != nil {
		return err
	}
	defer d.end()
	err = f(d)
	if d.data.Err != nil {
		return m.handleFileError(d.data.Stored.File, d.data.Err)
	}
	return err
}
