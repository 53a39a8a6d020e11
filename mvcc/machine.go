package mvcc

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
	"flotilla/raft/multiraft"
)

// ErrClosed says that a machine's replica has left this node, or that its Store is closed.
var ErrClosed = errors.New("the keyspace is closed on this node")

// Machine is the state machine of one replica of a keyspace. The methods of flotilla.Durable follow
// that interface's rules. All other methods may be called at any time, from any goroutine.
//
// Three things use the state at once: Apply changes it by a batch of commands, readers need it to
// hold still, and a flush writes it to the file. None of them should wait for another, and a crash
// may come at any moment. So the state is a series of views that never change. A view is a version
// of the file with two layers of changes in memory on top: the sealed layer, which a flush is
// writing, and the recent layer, which Apply adds to. Earlier views do not see what Apply adds
// (tree.Layer). A flush seals the recent layer, commits it to the file, and then publishes a view
// without it.
//
// A head is the small part of the state that is always in memory, such as the applied index and the
// revisions. The file's header has a copy of it. Background work such as a flush is started by
// Store.Tick, and time is counted in its calls (ticks).
//
// The invariants:
//
//   - Every view is the state after a whole batch, or after a Restore.
//   - The file's newest header describes the state after some batch too, together with that batch's
//     index. The field stored has that header's head. So the file is never ahead of the view, and
//     never holds a part of a batch.
//   - A layer leaves the view only after the commit that contains it is on disk. If the commit
//     fails, the layer stays sealed and the next flush writes it first.
//   - The file at the machine's path is complete. A new file is built under newPath, and renamed
//     only after its first commit.
//   - Once err is set, no further view is published.
//
// The package comment says what follows from these for a crash.
type Machine struct {
	// Set when the machine is created.
	store        *Store
	group        flotilla.GroupID
	ownerMissing bool // when it was loaded, the file's header lacked its owner or its writer

	// Read without a lock.
	view     atomic.Pointer[view] // replaced only under mu
	progress atomic.Uint64        // see Progress
	// fileSteps is like progress, but counts only work on the file.
	fileSteps atomic.Uint64
	// flushTarget is how many bytes of changes to gather before a flush; see flushBytes.
	flushTarget  atomic.Int64
	announceRead atomic.Pointer[func() (end func())] // the function that Attach was given, or nil
	// pendingFreeze is a request for a snapshot (FreezeBeside) that waits for a flush, or nil.
	pendingFreeze atomic.Pointer[freezeRequest]
	// lastReadable caches the result of the last check of a right to read: a user, and a range of
	// keys that this user may read.
	lastReadable atomic.Pointer[readableInterval]
	chore        atomic.Int32 // the present work on the file, such as a flush; see type chore
	// counts caches how many keys certain key ranges contain.
	counts countList

	// pacer slows Apply down if the flushes lag. It is nil before its first use. Only the goroutine
	// that calls Apply uses it.
	pacer *pacer

	// The locks, in the order in which they are taken.
	fileMu  sync.Mutex // held while a file is written
	writeMu sync.Mutex // held while the next view is made
	mu      sync.Mutex // held to replace the view, and to hold open or rename its file

	// Under fileMu: the state of the file, and the work on it. plan says at which ticks the next
	// flush and the other background tasks are due.
	stored  head     // the head in the file's newest header
	sealed  *head    // the head that goes with the view's sealed layer; nil without one
	rewrite *rewrite // the copying of the live data to a new file; nil unless under way
	plan    maintenancePlan

	// Under mu: whether the machine serves, and whether it is idle.
	err      error // why the machine has stopped
	lastUsed int64 // the tick of the last use
	active   bool  // whether Store.Tick visits the machine; see touchLocked
}

var (
	_ flotilla.Durable           = (*Machine)(nil)
	_ flotilla.ConcurrentQuerier = (*Machine)(nil)
	_ flotilla.Comparable        = (*Machine)(nil)
	_ flotilla.Progressor        = (*Machine)(nil)
	_ multiraft.FileMachine      = (*Machine)(nil)
)

// view is the state after some batch. It never changes. Its head has the applied index, the
// revisions and other counters. data has the keys, and sweep says how far compacted history has
// been removed from the file.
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

// Attach implements multiraft.FileMachine. From now on the machine calls beginRead before each read
// of its file, and end after it, so that the engine notices a read that hangs.
func (m *Machine) Attach(beginRead func() (end func())) {
	m.announceRead.Store(&beginRead)
	// If ownerMissing is set, the file is from a release that did not store the owner (cluster and
	// group) in the header. touchLocked makes Store.Tick visit the machine, so that the owner is
	// written soon.
	if m.ownerMissing {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.touchLocked()
	}
}

// beginRead announces a read of the file to the function that Attach was given, if there is one.
// The caller must call end after the read.
func (m *Machine) beginRead() (end func()) {
	if begin := m.announceRead.Load(); begin != nil {
		return (*begin)()
	}
	return func() {}
}

// Close stops the machine permanently and removes its file. A damaged file is set aside instead.
// Reads that are in progress are allowed to finish.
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

// dispose removes the file, or sets it aside if it is suspected of damage. It syncs the directory
// after a removal. Otherwise a crash could bring the file back, and a later replica of the group
// would take it for its own state.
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

// stop stops the machine, and releases its memory and descriptors. It returns false if an earlier
// call has done that already.
func (m *Machine) stop() bool {
	m.fileMu.Lock()
	defer m.fileMu.Unlock()
	m.dropRewrite()
	m.mu.Lock()
	defer m.mu.Unlock()
	wasOpen := m.err != ErrClosed
	m.failLocked(ErrClosed)
	return wasOpen
}

// failLocked stops the machine with err, and drops its data. Only the head stays readable. The
// caller holds m.mu.
func (m *Machine) failLocked(err error) {
	m.err = err
	m.store.counts.clear(&m.counts)
	m.swapLocked(&view{head: m.view.Load().head})
}

// failure returns why the machine has stopped, or nil while it runs.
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

// swapLocked makes v the current view. If v has another file than the old view, the old file is
// retired: it is closed once its last reader has left. The caller holds m.mu.
func (m *Machine) swapLocked(v *view) {
	old := m.view.Swap(v)
	m.store.dirty.Add(v.dirty() - old.dirty())
	if f := old.data.Stored.File; f != v.data.Stored.File {
		f.Retire()
	}
	m.touchLocked()
}

var drafts = sync.Pool{New: func() any { return new(draft) }}

// begin returns a draft of the current view. A draft is one goroutine's working copy, through which
// it reads or changes the state. It keeps the view's file open until end is called.
func (m *Machine) begin() (*draft, error) {
	var v *view
	var cachedCounts countSnapshot
	var failure, err error
	guard.Locked(&m.mu, func() {
		v, cachedCounts, failure = m.view.Load(), m.store.counts.snapshotOf(&m.counts), m.err
		err = v.data.Stored.File.Hold() // a stopped machine has no file, and Hold then does nothing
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
	d.counts = cachedCounts
	return d, nil
}

// end releases the draft's file. It returns the draft to the pool, unless its buffers have grown
// large, or a command was left unfinished, which shows as entries in d.undo.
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

// read calls f with a draft of the current view. If reading the file fails, the draft records the
// error in d.data.Err, and that error takes precedence over f's.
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
