package kv

import (
	"container/list"
	"slices"

	"flotilla/internal/util/assert"
)

// outcome is the kept result of one write of a session. A zero status means that the write has not
// been applied.
type outcome struct {
	revision Revision
	status   Status
}

// session remembers the outcomes of one client's recent writes, so that a repeated write is not
// applied twice. acked is the client's mark: it never repeats a sequence number below that. ring
// holds the outcomes of the sequences [acked, acked+len(ring)). Its length is a power of two, and
// sequence q lies at q modulo that length.
type session struct {
	id    SessionID
	acked Sequence
	ring  []outcome
	// era is the table's era when the ring was allocated. A ring of an earlier era may be shared
	// with a frozen state, so it is copied before a write.
	era   uint64
	place *list.Element // in sessions.byUse
}

// sessions is the table of a group's sessions. Never iterate over the map: its order is not
// deterministic.
type sessions struct {
	byID  map[SessionID]*session
	byUse list.List // of *session, the most recently used first
	// last is the highest id that was given out.
	last SessionID
	// results is the total length of all rings.
	results int
	// era counts how often the table was frozen.
	era uint64
}

// oldest returns the least recently used session. The table must not be empty.
func (t *sessions) oldest() *session { return t.byUse.Back().Value.(*session) }

// open makes a session, evicting the least recently used one when there are too many.
func (t *sessions) open() *session {
	if len(t.byID) >= MaxSessions {
		t.drop(t.oldest())
	}
	t.last++
	s := &session{id: t.last, acked: 1, era: t.era}
	t.byID[s.id] = s
	s.place = t.byUse.PushFront(s)
	return s
}

// use returns session id and makes it the most recently used one; nil if it is not known.
func (t *sessions) use(id SessionID) *session {
	s := t.byID[id]
	if s != nil {
		t.byUse.MoveToFront(s.place)
	}
	return s
}

// drop forgets s.
func (t *sessions) drop(s *session) {
	t.byUse.Remove(s.place)
	t.results -= len(s.ring)
	delete(t.byID, s.id)
	assert.That(t.results >= 0, "session results counted below zero")
}

// pushBack adds a session that was restored as the least recently used one.
func (t *sessions) pushBack(s *session) {
	s.place = t.byUse.PushBack(s)
	t.byID[s.id] = s
	t.results += len(s.ring)
	assert.That(len(t.byID) <= MaxSessions && t.results <= MaxResults, "%d sessions with %d results",
		len(t.byID), t.results)
}

// fit grows s's ring to cover sequence q, which lies within MaxWindow of the mark. If that would
// exceed MaxResults, the least recently used sessions are evicted.
func (t *sessions) fit(s *session, q Sequence) {
	need := int(q-s.acked) + 1
	if need <= len(s.ring) {
		return
	}

	size := max(firstResults, len(s.ring))
	for size < need {
		size *= 2
	}

	for t.results+size-len(s.ring) > MaxResults && t.oldest() != s {
		t.drop(t.oldest())
	}
	// Move each outcome to its slot in the larger ring.
	ring := make([]outcome, size)
	for i := range Sequence(len(s.ring)) {
		at := s.acked + i
		ring[at&Sequence(size-1)] = s.ring[at&Sequence(len(s.ring)-1)]
	}
	t.results += size - len(s.ring)
	s.ring, s.era = ring, t.era
}

// own copies s's ring if a frozen state may share it.
func (t *sessions) own(s *session) {
	if s.era != t.era {
		s.ring, s.era = slices.Clone(s.ring), t.era
	}
}

// acknowledge forgets the outcomes of all of s's sequences below mark.
func (t *sessions) acknowledge(s *session, mark Sequence) {
	if mark <= s.acked {
		return
	}
	t.own(s)
	for i := range min(mark-s.acked, Sequence(len(s.ring))) {
		*s.at(s.acked + i) = outcome{}
	}
	s.acked = mark
}

// at returns the slot of sequence q, which the ring must cover. Call own before writing to it.
func (s *session) at(q Sequence) *outcome { return &s.ring[q&Sequence(len(s.ring)-1)] }
