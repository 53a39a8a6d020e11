package multiraft

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"flotilla/raft/wire"
)

// memLog is a LogStore in memory. It outlives engines, as a disk does.
type memLog struct {
	unreadable atomic.Bool

	mu struct {
		sync.Mutex
		// called before a commit, without the lock: it may wait, or fail it
		before  func([]wire.LogUpdate) error
		groups  map[wire.GroupID]*memGroup
		commits int
		updates int
		reads   int
	}
}

type memGroup struct {
	state   wire.GroupState
	entries []wire.Entry // from index 1
}

func newMemLog() *memLog {
	l := &memLog{}
	l.mu.groups = map[wire.GroupID]*memGroup{}
	return l
}

func (l *memLog) create(id wire.GroupID, m wire.Membership) {
	if err := l.Commit([]wire.LogUpdate{{Group: id, Create: true, Membership: m}}); err != nil {
		panic(err)
	}
}

func (l *memLog) Commit(batch []wire.LogUpdate) error {
	l.mu.Lock()
	before, refused := l.mu.before, l.check(batch)
	l.mu.Unlock()
	if refused != nil {
		return refused
	}
	if before != nil {
		if err := before(batch); err != nil {
			return err
		}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.commits++
	for i := range batch {
		u := &batch[i]
		l.mu.updates++
		if u.Create {
			l.mu.groups[u.Group] = &memGroup{state: wire.GroupState{Group: u.Group, First: 1, Membership: u.Membership}}
			continue
		}
		if u.Drop {
			delete(l.mu.groups, u.Group)
			continue
		}

		g := l.mu.groups[u.Group]
		if u.SetHardState {
			g.state.HardState = u.HardState
		}
		if u.ResetTo != 0 { // compacted entries leave empty slots
			g.entries = make([]wire.Entry, u.ResetTo)
			g.entries[u.ResetTo-1] = wire.Entry{Index: u.ResetTo, Term: u.ResetTerm}
			g.state.First = u.ResetTo + 1
		}
		if len(u.Entries) > 0 {
			at := int(u.Entries[0].Index) - 1
			if at > len(g.entries) {
				panic(fmt.Sprintf("gap in log of group %d: %d after %d", u.Group, at+1, len(g.entries)))
			}
			if at < len(g.entries) {
				g.entries = slices.Clip(g.entries[:at]) // a reader may hold what is superseded
			}
			g.entries = append(g.entries, u.Entries...)
		}

		if u.SetMembership {
			g.state.Membership = u.Membership
		}
		if u.CompactTo != 0 {
			g.state.First = max(g.state.First, u.CompactTo+1)
		}
		g.state.Last = wire.Index(len(g.entries))
	}
	return nil
}

// check refuses, as every store does, a term that goes back and a vote that changes. The caller
// holds the lock.
func (l *memLog) check(batch []wire.LogUpdate) error {
	now := map[wire.GroupID]wire.HardState{}
	for i := range batch {
		u := &batch[i]
		if u.Drop || u.Create {
			now[u.Group] = wire.HardState{}
		}
		was, known := now[u.Group]
		if g := l.mu.groups[u.Group]; !known && g != nil {
			was = g.state.HardState
		}
		h := u.HardState
		if u.SetHardState {
			if h.Term < was.Term || h.Term == was.Term && was.Vote != wire.NoNode && h.Vote != was.Vote {
				return fmt.Errorf("group %d: term and vote %d, %d after %d, %d",
					u.Group, h.Term, h.Vote, was.Term, was.Vote)
			}
			now[u.Group] = h
		}
	}
	return nil
}

// onCommit has f called before each commit.
func (l *memLog) onCommit(f func([]wire.LogUpdate) error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.before = f
}

func (l *memLog) State(id wire.GroupID) (wire.GroupState, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.mu.groups[id]
	if g == nil {
		return wire.GroupState{}, false
	}
	return g.state, true
}

func (l *memLog) Bounds(id wire.GroupID) (first, last wire.Index) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.mu.groups[id]
	if g == nil {
		return 0, 0
	}
	return g.state.First, wire.Index(len(g.entries))
}

func (l *memLog) Term(id wire.GroupID, i wire.Index) (wire.Term, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.mu.groups[id]
	entries := g.entries
	switch {
	case i+1 < g.state.First:
		return 0, wire.ErrCompacted
	case i == 0:
		return 0, nil
	case int(i) > len(entries):
		return 0, wire.ErrUnavailable
	}
	return entries[i-1].Term, nil
}

func (l *memLog) Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.reads++
	if l.unreadable.Load() {
		return dst, syscall.EIO
	}

	g := l.mu.groups[id]
	entries := g.entries
	if lo < g.state.First {
		return dst, wire.ErrCompacted
	}
	if lo < 1 || int(hi) > len(entries)+1 {
		return dst, wire.ErrUnavailable
	}

	size := 0
	for i := lo; i < hi; i++ {
		e := entries[i-1]
		size += e.Size()
		if size > maxBytes && i > lo {
			break
		}
		dst = append(dst, e)
	}
	return dst, nil
}
