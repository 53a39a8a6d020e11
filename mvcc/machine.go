package mvcc

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"flotilla"
	"flotilla/internal/diskspace"
	"flotilla/mvcc/internal/tree"
	"flotilla/mvcc/state"
)

// ErrClosed says that a machine's replica has left this node, or that its Store is closed.
var ErrClosed = errors.New("the keyspace is closed on this node")

// Machine is one replica's state. The methods that are not flotilla.Durable's may be called at any time, from any goroutine.
type Machine struct {
	store *Store
	group flotilla.GroupID
	view  atomic.Pointer[view]

	// The locks, in the order in which they are taken.
	filing  sync.Mutex // held while a file is written
	writing sync.Mutex // held while the next view is made
	mu      sync.Mutex // ties the view's file to its path

	// Under filing.
	stored  head     // what the file has
	sealed  *head    // goes with the view's sealed layer
	rewrite *rewrite // nil unless one is under way
	plan    plan

	// Under mu.
	err    error // why the machine serves no more
	used   int64 // the tick of the last use
	active bool  // whether Tick visits it
}

var (
	_ flotilla.Durable           = (*Machine)(nil)
	_ flotilla.ConcurrentQuerier = (*Machine)(nil)
)

// view is the state after some batch. It never changes.
type view struct {
	head
	data  tree.Map
	sweep sweep
}

func (v *view) dirty() int64 { return v.data.Recent.Bytes + v.data.Sealed.Bytes }

// load reads the file's header. Without an intact one the machine begins empty, and the node restores its snapshot and log.
func (m *Machine) load() error {
	if err := removeFile(m.newPath()); err != nil {
		return err
	}
	v := &view{head: head{Head: state.Head{Revision: 1, Compacted: -1}}}
	stored, note, err := m.store.pool.Load(m.path())
	switch {
	case err == nil:
		v.data.Stored = stored
		v.head, v.sweep, err = readNote(note)
	case errors.Is(err, tree.ErrDamaged):
		m.store.options.Logger.Warn("a keyspace's file is rebuilt from snapshot and log", "group", m.group, "error", err)
		err = removeFile(m.path())
	case errors.Is(err, fs.ErrNotExist):
		err = nil
	}
	m.stored = v.head
	m.view.Store(v)
	return err
}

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
	m.filing.Lock()
	defer m.filing.Unlock()
	return flotilla.Index(m.stored.applied)
}

// Close ends the replica and removes its file. Reads under way finish.
func (m *Machine) Close() error {
	if !m.stop() {
		return nil
	}
	err := os.Remove(m.path())
	if err == nil {
		err = m.store.syncDir(m.store.dir) // a file that came back could meet the log of a later replica
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	m.store.forget(m)
	m.store.tellEnded(m.group)
	return err
}

// stop gives up memory and descriptors, and reports whether this call has done so.
func (m *Machine) stop() bool {
	m.filing.Lock()
	defer m.filing.Unlock()
	m.dropRewrite()
	m.mu.Lock()
	defer m.mu.Unlock()
	first := m.err != ErrClosed
	m.failLocked(ErrClosed)
	return first
}

func (m *Machine) failLocked(err error) {
	m.err = err
	m.swapLocked(&view{head: m.view.Load().head})
}

func (m *Machine) failure() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err
}

// publish makes v the current view. The caller holds m.writing.
func (m *Machine) publish(v *view) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.err == nil {
		m.swapLocked(v)
	}
	return m.err
}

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
	m.mu.Lock()
	v, failure := m.view.Load(), m.err
	err := v.data.Stored.File.Hold() // after a failure, there is no file
	m.touchLocked()
	m.mu.Unlock()
	if failure != nil {
		return nil, failure
	} else if err != nil {
		return nil, m.judge(v.data.Stored.File, err)
	}
	d := drafts.Get().(*draft)
	d.head, d.data.Map, d.sweep = v.head, v.data, v.sweep
	return d, nil
}

func (d *draft) end() {
	d.data.Stored.File.Release()
	const maxScratch = 64 << 10
	if len(d.undo) == 0 && cap(d.key)+cap(d.value)+cap(d.pair)+cap(d.undo)+cap(d.hits) <= maxScratch {
		*d = draft{data: d.data.Emptied(), key: d.key, value: d.value, pair: d.pair, undo: d.undo, hits: d.hits}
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
	if err = f(d); d.data.Err != nil {
		return m.judge(d.data.Stored.File, d.data.Err)
	}
	return err
}

// judge turns an error of f into one that the node acts on. A lack of room or descriptors has the call repeated. Damage ends the
// machine and removes the file, so that peers or the next start rebuild it.
func (m *Machine) judge(f *tree.File, err error) error {
	if diskspace.Full(err) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE) {
		return fmt.Errorf("%w: %w", flotilla.ErrNoSpace, err)
	}
	if !errors.Is(err, tree.ErrDamaged) {
		return err
	}
	m.mu.Lock()
	current := m.err == nil && f == m.view.Load().data.Stored.File
	if current {
		err = errors.Join(fmt.Errorf("%w: %w", flotilla.ErrDamaged, err), removeFile(m.path()))
		m.failLocked(err)
	}
	m.mu.Unlock()
	if current {
		m.store.options.Logger.Error("a keyspace's file is damaged", "group", m.group, "error", err)
		if tell := m.store.options.Damaged; tell != nil {
			tell(m.group, err)
		}
	}
	return err
}
