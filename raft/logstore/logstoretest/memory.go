package logstoretest

import (
	"fmt"
	"maps"
	"slices"
	"sync"

	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// Fate says whether a failed commit reached the disk. The caller of Commit cannot tell.
type Fate int

// These are the possible fates of a failed commit.
const (
	// Lost means that a restart finds nothing of the batch.
	Lost Fate = iota
	// Kept means that a restart finds all of the batch.
	Kept
)

// Memory is a multiraft.LogStore for tests, which keeps the logs in memory. It is deterministic: it
// starts no goroutine and reads no clock.
//
// It simulates these failures:
//   - Crash returns the store that a restart would find. Normally that has every successful commit.
//   - HoldSyncs makes the disk ignore syncs, so that a crash loses commits that have succeeded.
//   - FailNext makes one commit fail. The store then halts: all later commits fail too.
//
// For the last two, Memory keeps two versions of the logs: the one that readers see, and the one
// that is on the imagined disk.
type Memory struct {
	mu struct {
		sync.RWMutex
		visible  logs // what readers see
		disk     logs // what survives a crash, or nil if that equals visible
		unsynced int
		halted   error
		closed   bool
		failure  *failure
	}
}

// failure is the failure that FailNext has arranged for the next commit.
type failure struct {
	err  error
	fate Fate
}

// logs has the log of each group in a store. A memLog is never changed in place, so copies of the
// map can share them.
type logs map[wire.GroupID]*memLog

// memLog is the log of one group.
type memLog struct {
	state   wire.GroupState
	entries []wire.Entry // the entries from state.First to state.Last
}

// NewMemory returns an empty store.
func NewMemory() *Memory {
	m := &Memory{}
	m.mu.visible = logs{}
	return m
}

// Commit makes batch durable and visible. See multiraft.LogStore.
func (m *Memory) Commit(batch []wire.LogUpdate) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.mu.halted != nil:
		return m.mu.halted
	case m.mu.closed:
		return logstore.ErrClosed
	}

	if err := m.mu.visible.check(batch); err != nil {
		return err
	}
	if f := m.mu.failure; f != nil {
		m.mu.failure = nil
		return m.fail(f, batch)
	}

	// Normally disk is nil, and a commit is durable as soon as it is visible. While HoldSyncs is in
	// effect, disk is a separate copy that does not get the commit.
	m.mu.visible.apply(batch)
	if m.mu.disk != nil {
		m.mu.unsynced++
	}
	return nil
}

// fail halts the store, and writes batch to the disk if the fate is Kept. The caller holds mu.
func (m *Memory) fail(f *failure, batch []wire.LogUpdate) error {
	m.mu.halted = fmt.Errorf("%w: %w", wire.ErrFenced, f.err)
	if f.fate == Kept {
		m.mu.disk = maps.Clone(m.mu.visible)
		m.mu.disk.apply(batch)
	}
	return m.mu.halted
}

// check validates batch against the rules of wire.LogUpdate, without changing l. A Shape tracks the
// outline of a group's log, such as its bounds. So each update is checked against the log as the
// earlier updates in the batch leave it.
func (l logs) check(batch []wire.LogUpdate) error {
	shapes := map[wire.GroupID]logstore.Shape{}
	for i := range batch {
		u := &batch[i]
		shape, known := shapes[u.Group]
		if old := l[u.Group]; !known && old != nil {
			shape = logstore.ShapeOf(old.state)
		}
		if err := shape.Apply(u); err != nil {
			return err
		}
		shapes[u.Group] = shape
	}
	return nil
}

// apply applies a batch that has passed check.
func (l logs) apply(batch []wire.LogUpdate) {
	for i := range batch {
		u := &batch[i]
		if u.Drop {
			delete(l, u.Group)
			continue
		}
		l[u.Group] = l[u.Group].with(u)
	}
}

// with returns a copy of l with u applied. l is nil for a new group.
func (l *memLog) with(u *wire.LogUpdate) *memLog {
	next := &memLog{state: wire.GroupState{Group: u.Group, First: 1}}
	if l != nil {
		*next = *l
	}

	state := &next.state
	if u.Create || u.SetMembership {
		state.Membership = u.Membership
	}
	if u.SetHardState {
		commit := max(state.HardState.Commit, u.HardState.Commit)
		state.HardState = u.HardState
		state.HardState.Commit = commit
	}
	if u.ResetTo != 0 {
		next.entries = nil
		state.First = u.ResetTo + 1
		state.Last = u.ResetTo
		state.PrevTerm = u.ResetTerm
	}

	if len(u.Entries) > 0 {
		keep := next.entries[:u.Entries[0].Index-state.First]
		// The new entries replace a part of the log. Older copies of the log share the memory of
		// that part, so it must not be overwritten.
		if len(keep) < len(next.entries) {
			// Limiting the capacity makes the append below copy.
			keep = keep[:len(keep):len(keep)]
		}
		next.entries = append(keep, u.Entries...)
		state.Last = u.Entries[len(u.Entries)-1].Index
	}
	if u.CompactTo >= state.First {
		k := u.CompactTo - state.First + 1
		state.PrevTerm = next.entries[k-1].Term
		next.entries = next.entries[k:]
		state.First = u.CompactTo + 1
	}
	return next
}

// State returns the state of group g's log, and whether the store has that group.
func (m *Memory) State(g wire.GroupID) (wire.GroupState, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	l := m.mu.visible[g]
	if l == nil {
		return wire.GroupState{}, false
	}
	return l.state, true
}

// Groups returns the state of every group, sorted by id.
func (m *Memory) Groups() []wire.GroupState {
	m.mu.RLock()
	defer m.mu.RUnlock()
	var states []wire.GroupState
	for _, g := range slices.Sorted(maps.Keys(m.mu.visible)) {
		states = append(states, m.mu.visible[g].state)
	}
	return states
}

// Bounds returns the first and last index of group g's log. Both are 0 if the store lacks
// the group.
func (m *Memory) Bounds(g wire.GroupID) (first, last wire.Index) {
	s, _ := m.State(g)
	return s.First, s.Last
}

// Term returns the term of the entry at i. See multiraft.LogStore.
func (m *Memory) Term(g wire.GroupID, i wire.Index) (wire.Term, error) {
	l, err := m.readable(g)
	switch {
	case err != nil:
		return 0, err
	case i+1 < l.state.First:
		return 0, wire.ErrCompacted
	case i+1 == l.state.First:
		return l.state.PrevTerm, nil
	case i > l.state.Last:
		return 0, wire.ErrUnavailable
	}
	return l.entries[i-l.state.First].Term, nil
}

// readable returns the log of group g, or an error if the store is closed or lacks the group.
func (m *Memory) readable(g wire.GroupID) (*memLog, error) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if m.mu.closed {
		return nil, logstore.ErrClosed
	}
	if l := m.mu.visible[g]; l != nil {
		return l, nil
	}
	return nil, wire.ErrUnavailable
}

// Entries appends to dst the entries of [lo, hi). See multiraft.LogStore.
func (m *Memory) Entries(g wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	l, err := m.readable(g)
	switch {
	case err != nil:
		return dst, err
	case lo < l.state.First:
		return dst, wire.ErrCompacted
	case hi > l.state.Last+1:
		return dst, wire.ErrUnavailable
	}

	used := 0
	for i := lo; i < hi; i++ {
		e := l.entries[i-l.state.First]
		used += e.Size()
		if used > maxBytes && i > lo {
			break
		}
		dst = append(dst, e)
	}
	return dst, nil
}

// Close makes later commits, and later reads of terms and entries, fail. It may be called
// repeatedly.
func (m *Memory) Close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.closed = true
	return nil
}

// FailNext makes the next commit fail with err, which halts the store. fate says whether a restart
// will find that commit.
func (m *Memory) FailNext(err error, fate Fate) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.failure = &failure{err: err, fate: fate}
}

// HoldSyncs simulates a disk that ignores syncs. Commits succeed and are visible, but until Sync a
// crash loses them.
func (m *Memory) HoldSyncs() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.disk == nil {
		m.mu.disk = maps.Clone(m.mu.visible)
	}
}

// Sync makes all commits durable and ends HoldSyncs.
func (m *Memory) Sync() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.disk, m.mu.unsynced = nil, 0
}

// Unsynced returns how many acknowledged commits a crash would lose now.
func (m *Memory) Unsynced() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.unsynced
}

// Crash returns the store that a restart would find after a crash at this moment, and takes m out
// of service. A commit in progress is lost.
func (m *Memory) Crash() *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.closed = true
	n := NewMemory()
	if m.mu.disk != nil {
		n.mu.visible = maps.Clone(m.mu.disk)
	} else {
		n.mu.visible = maps.Clone(m.mu.visible)
	}
	return n
}
