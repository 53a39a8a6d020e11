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

// session remembers the outcomes of one client's recent writes, so that a write which is sent again
// is not applied twice.
//
// The client gives each write a sequence number. It also sends a mark, which is a promise never to
// repeat a write with a lower number. The session keeps the highest mark in acked, and forgets the
// outcomes below it.
//
// ring holds the outcomes of the sequence numbers from acked to acked+len(ring)-1. Its length is a
// power of two, and the outcome of sequence q is at the index q modulo that length. For example,
// with acked = 10 and 8 slots, the ring covers 10 to 17, and 10 is at index 2.
//
// A snapshot freezes the machine's state: it keeps the rings as they are, without copying them,
// while writes go on. So a ring that existed at the last freeze must be copied before it is
// changed. Each freeze begins a new era, which is how own recognizes such a ring.
type session struct {
	id    SessionID
	acked Sequence
	ring  []outcome
	// era is the value of sessions.era when the ring was allocated.
	era   uint64
	place *list.Element // the session's element in sessions.byUse
}

// sessions is the table of a group's sessions. Never iterate over the map: its order is not
// deterministic.
type sessions struct {
	byID  map[SessionID]*session
	byUse list.List // of *session, the most recently used first
	// last is the highest session id that was given out.
	last SessionID
	// results is the total length of all rings, which MaxResults limits.
	results int
	// era counts how often the table was frozen for a snapshot.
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

// use returns the session with the given id, and marks it as the most recently used. It returns nil
// if there is no such session.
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

// pushBack adds s, which was read from a snapshot, at the least recently used end of the table.
func (t *sessions) pushBack(s *session) {
	s.place = t.byUse.PushBack(s)
	t.byID[s.id] = s
	t.results += len(s.ring)
	assert.That(len(t.byID) <= MaxSessions && t.results <= MaxResults, "%d sessions with %d results",
		len(t.byID), t.results)
}

// fit grows the ring of s until it covers sequence q. q must lie within MaxWindow of s.acked. If
// all rings together would then exceed MaxResults, fit first evicts the least recently used
// sessions.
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

// own makes the ring of s safe to write to. It copies the ring if a frozen state may share it.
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
