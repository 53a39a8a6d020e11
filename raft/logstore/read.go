package logstore

import (
	"errors"
	"fmt"

	"flotilla/raft/wire"
)

// This file reads the logs of the groups. The store is a series of files, the segments. Each commit
// writes one blob to a segment, under a sequence number (seq). A blob has one record for each
// group's update. An index in memory says where each group's entries are. It is made of spans, each
// of which locates some consecutive entries in one record.
//
// State, Bounds and Term are answered from memory. Entries looks up the spans under the store's
// lock (plan), and then reads the records without it (collector).
//
// A group is quarantined if the store cannot serve it any more, for example after damage. Term and
// Entries then return the cause.

// State returns the state of group id, and whether the store holds that group.
func (s *Store) State(id wire.GroupID) (wire.GroupState, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	g := s.mu.groups[id]
	if g == nil {
		return wire.GroupState{}, false
	}
	return g.state(), true
}

// Bounds returns the first and the last index of the log of group id. If the log has no entries,
// last is first-1. Both are 0 for a group that the store does not hold.
func (s *Store) Bounds(id wire.GroupID) (first, last wire.Index) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if g := s.mu.groups[id]; g != nil {
		return g.first, g.last
	}
	return 0, 0
}

// Term returns the term of the entry at i, which may be one before the first index. It fails with
// wire.ErrCompacted for a lower index, and with wire.ErrUnavailable for an index beyond the end or
// an unknown group. Other errors are ErrClosed and the cause of the group's quarantine.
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

// readable returns group id, or the reason why it cannot be read. The caller holds mu.
func (s *Store) readable(id wire.GroupID) (*group, error) {
	if s.mu.closed {
		return nil, ErrClosed
	}
	g := s.mu.groups[id]
	if g == nil {
		return nil, wire.ErrUnavailable
	}
	return g, g.quarantineErr()
}

// Entries appends the entries of [lo, hi) to dst. It always appends the first, and then further
// ones as long as the sum of their Size stays within maxBytes.
//
// It fails with wire.ErrCompacted if the range begins before the log, and with wire.ErrUnavailable
// if it ends after the log. Other errors are ErrClosed, *CorruptionError and the cause of the
// group's quarantine. After an error, dst is returned as it was.
func (s *Store) Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	// First find the entries in the index, under the lock. Then read them without it.
	plan, err := s.plan(id, lo, hi, maxBytes)
	if err != nil {
		return dst, err
	}
	c := collector{id: id, lo: lo, hi: hi, maxBytes: maxBytes, entries: dst}
	// Go on to the end even after an error, because every file must be released.
	for i := range plan {
		if err == nil && !c.full() {
			err = c.read(&plan[i])
		}
		plan[i].segment.source.release()
	}
	if err != nil {
		return dst, s.wrapReadError(id, lo, err)
	}
	return c.entries, nil
}

// segmentSpans is the part of a read that falls into one segment.
//
// A segment's source is its open file. The source is acquired for the read, so that it stays open
// without the store's lock. Whoever gets a segmentSpans must release the source.
type segmentSpans struct {
	spans   []span
	minSeq  uint64 // the lowest seq among the spans
	segment segment
}

// plan looks up in the index where the entries [lo, hi) are, and acquires the files that hold them.
// The caller can then read them without the lock.
func (s *Store) plan(id wire.GroupID, lo, hi wire.Index, maxBytes int) ([]segmentSpans, error) {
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
	return s.locate(g.spansIn(nil, lo, hi, maxBytes)), nil
}

// locate groups consecutive spans by their segment, and acquires the source of each. The caller
// holds mu.
func (s *Store) locate(spans []span) (plan []segmentSpans) {
	for len(spans) > 0 {
		part := segmentSpans{minSeq: spans[0].seq, segment: *s.mu.segments[spans[0].segment]}
		n := 1
		for ; n < len(spans) && spans[n].segment == spans[0].segment; n++ {
			part.minSeq = min(part.minSeq, spans[n].seq)
		}
		part.spans, spans = spans[:n], spans[n:]
		part.segment.source.acquire()
		plan = append(plan, part)
	}
	return plan
}

// collector gathers the entries [lo, hi) of a group, limited by maxBytes as in Store.Entries. used
// is the size of the entries so far.
type collector struct {
	id             wire.GroupID
	lo, hi         wire.Index
	used, maxBytes int
	entries        []wire.Entry
}

// full reports whether the entries so far have used up maxBytes. It is false before the first
// entry, which is returned even if maxBytes is 0.
func (c *collector) full() bool { return c.used > 0 && c.used >= c.maxBytes }

// read collects the entries of part's spans. withRecords supplies a function that fetches a record,
// and opens at most one transaction of the segment's bbolt database for all of them.
func (c *collector) read(part *segmentSpans) error {
	return part.segment.source.withRecords(part.minSeq, func(record recordReader) error {
		for i := 0; i < len(part.spans) && !c.full(); i++ {
			sp := &part.spans[i]
			payload, err := record(&part.segment, sp.seq, sp.off)
			if err != nil {
				return err
			}
			if !c.collectSpan(sp, payload) {
				return &CorruptionError{
					File:   part.segment.path,
					Key:    blobName(sp.seq),
					Detail: "record does not match the index",
				}
			}
		}
		return nil
	})
}

// collectSpan decodes payload, the record that sp points to, and collects the wanted entries from
// it. The record may hold more entries than the span, if some were compacted or replaced since.
// collectSpan returns false if the record lacks the entries of sp.
func (c *collector) collectSpan(sp *span, payload []byte) bool {
	rec, err := decodePayload(payload, nil)
	entries := rec.update.Entries
	if err != nil || rec.update.Group != c.id || len(entries) == 0 {
		return false
	}
	if entries[0].Index > sp.first || entries[len(entries)-1].Index+1 < sp.end() {
		return false
	}
	for i := max(c.lo, sp.first); i < min(c.hi, sp.end()); i++ {
		e := entries[i-entries[0].Index]
		c.used += e.Size()
		isFirst := c.used == e.Size() // the first entry is returned whatever its size
		if c.used > c.maxBytes && !isFirst {
			break
		}
		c.entries = append(c.entries, e)
	}
	return true
}

// wrapReadError adds context to a read error, and emits an event if it is corruption.
func (s *Store) wrapReadError(id wire.GroupID, lo wire.Index, err error) error {
	if damage, ok := errors.AsType[*CorruptionError](err); ok {
		damage.Groups = []wire.GroupID{id}
		s.opts.Events(Corrupted{Err: damage})
	}
	return fmt.Errorf("read group %d at %d: %w", id, lo, err)
}
