package logstore

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// State returns what the store holds of group id, and whether it holds it.
func (s *Store) State(id wire.GroupID) (wire.GroupState, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	g := s.mu.groups[id]
	if g == nil {
		return wire.GroupState{}, false
	}
	return g.state(), true
}

// Bounds returns the first and last index held of group id; last is first-1 when there are none, and both are
// 0 for a group that is not held.
func (s *Store) Bounds(id wire.GroupID) (first, last wire.Index) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.mu.groups[id]; g != nil {
		return g.first, g.last
	}
	return 0, 0
}

// Term returns the term of the entry at i. i may be one before the first index. Errors: wire.ErrCompacted, wire.ErrUnavailable,
// ErrClosed, or the cause of the group's quarantine.
func (s *Store) Term(id wire.GroupID, i wire.Index) (wire.Term, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	g, err := s.readable(id)
	switch {
	case err != nil:
		return 0, err
	case i+1 < g.first:
		return 0, wire.ErrCompacted
	case i > g.last:
		return 0, wire.ErrUnavailable
	}
	return g.term(i), nil
}

// readable returns group id if it can be read. The caller holds mu.
func (s *Store) readable(id wire.GroupID) (*group, error) {
	if s.mu.closed {
		return nil, ErrClosed
	}
	g := s.mu.groups[id]
	if g == nil {
		return nil, wire.ErrUnavailable
	}
	return g, g.fault()
}

// Entries appends to dst the entries of [lo, hi): at least one if lo < hi, then as long as the sum of their
// Size stays within maxBytes. Errors: wire.ErrCompacted below the log's start,
// wire.ErrUnavailable above its end, ErrClosed, *CorruptionError, or why the group is quarantined; dst is
// returned as it was.
func (s *Store) Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	plan, err := s.plan(id, lo, hi, maxBytes)
	if err != nil {
		return dst, err
	}
	start, used, full := len(dst), 0, false
	for i := range plan {
		if err == nil && !full {
			dst, used, full, err = plan[i].read(id, dst, lo, hi, used, maxBytes)
		}
		plan[i].gen.source.release()
	}
	if err != nil {
		return dst[:start], s.readFault(id, lo, err)
	}
	return dst, nil
}

// located is a span with the source to read it from, acquired.
type located struct {
	span
	gen generation
}

// plan locates the spans of [lo, hi) and acquires their sources.
func (s *Store) plan(id wire.GroupID, lo, hi wire.Index, maxBytes int) ([]located, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	g, err := s.readable(id)
	switch {
	case err != nil:
		return nil, err
	case lo < g.first:
		return nil, wire.ErrCompacted
	case hi > g.last+1:
		return nil, wire.ErrUnavailable
	case lo >= hi:
		return nil, nil
	}
	spans := g.spansIn(nil, lo, hi, maxBytes)
	plan := make([]located, len(spans))
	for i, sp := range spans {
		plan[i] = located{span: sp, gen: *s.mu.gens[sp.gen]}
		plan[i].gen.source.acquire()
	}
	return plan, nil
}

// read appends the span's entries within [lo, hi) to dst. used is the size of the entries collected so far. It returns dst, the
// new used, and whether maxBytes is reached.
func (l *located) read(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, used, maxBytes int) ([]wire.Entry, int, bool, error) {
	payload, err := l.gen.source.record(&l.gen, l.seq, l.off)
	if err != nil {
		return dst, used, false, err
	}
	rec, err := decodePayload(payload, nil)
	entries := rec.update.Entries
	if err != nil || rec.update.Group != id || len(entries) == 0 ||
		entries[0].Index > l.first || entries[len(entries)-1].Index+1 < l.end() {
		return dst, used, false, &CorruptionError{
			File: l.gen.path, Key: blobName(l.seq), Groups: []wire.GroupID{id}, Detail: "record is of something else",
		}
	}
	base := entries[0].Index
	for i := max(lo, l.first); i < min(hi, l.end()); i++ {
		e := entries[i-base]
		if used += e.Size(); used > maxBytes && used != e.Size() {
			return dst, used, true, nil
		}
		dst = append(dst, e)
	}
	return dst, used, used >= maxBytes, nil
}

// readFault adds context to a read error, and emits an event if it is corruption.
func (s *Store) readFault(id wire.GroupID, lo wire.Index, err error) error {
	if damage, ok := errors.AsType[*CorruptionError](err); ok {
		damage.Groups = []wire.GroupID{id}
		s.opts.Events(Corrupted{Err: damage})
	}
	return fmt.Errorf("read group %d at %d: %w", id, lo, err)
}
