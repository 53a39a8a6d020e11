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
// changed. unshareRing does that.
type session struct {
	id    SessionID
	acked Sequence
	ring  []outcome
	// ringFreezes is the value of sessions.freezes when the ring was allocated. If the two differ,
	// a snapshot may share the ring.
	ringFreezes uint64
	place       *list.Element // the session's element in sessions.byUse
}

// sessions is the table of a group's sessions. Never iterate over the map: its order is not
// deterministic.
type sessions struct {
	byID  map[SessionID]*session
	byUse list.List // of *session, the most recently used first
	// lastID is the highest session id that was given out.
	lastID SessionID
	// totalSlots is the total length of all rings, which MaxResults limits.
	totalSlots int
	// freezes counts how often the table was frozen for a snapshot.
	freezes uint64
}

// oldest returns the least recently used session. The table must not be empty.
func (t *sessions) oldest() *session { return t.byUse.Back().Value.(*session) }

// open makes a session, evicting the least recently used one when there are too many.
func (t *sessions) open() *session {
	if len(t.byID) >= MaxSessions {
		t.drop(t.oldest())
	}
	t.lastID++
	s := &session{id: t.lastID, acked: 1, ringFreezes: t.freezes}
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
	t.totalSlots -= len(s.ring)
	delete(t.byID, s.id)
	assert.That(t.totalSlots >= 0, "session results counted below zero")
}

// pushBack adds s, which was read from a snapshot, at the least recently used end of the table.
func (t *sessions) pushBack(s *session) {
	s.place = t.byUse.PushBack(s)
	t.byID[s.id] = s
	t.totalSlots += len(s.ring)
	assert.That(len(t.byID) <= MaxSessions && t.totalSlots <= MaxResults, "%d sessions with %d results",
		len(t.byID), t.totalSlots)
}

// growRing grows the ring of s until it covers sequence q. q must lie within MaxWindow of s.acked.
// If all rings together would then exceed MaxResults, growRing first evicts the least recently used
// sessions.
func (t *sessions) growRing(s *session, q Sequence) {
	need := int(q-s.acked) + 1
	if need <= len(s.ring) {
		return
	}

	size := max(firstResults, len(s.ring))
	for size < need {
		size *= 2
	}

	for t.totalSlots+size-len(s.ring) > MaxResults && t.oldest() != s {
		t.drop(t.oldest())
	}
	// Move each outcome to its slot in the larger ring.
	ring := make([]outcome, size)
	for i := range Sequence(len(s.ring)) {
		at := s.acked + i
		ring[at&Sequence(size-1)] = s.ring[at&Sequence(len(s.ring)-1)]
	}
	t.totalSlots += size - len(s.ring)
	s.ring, s.ringFreezes = ring, t.freezes
}

// unshareRing makes the ring of s safe to write to. It copies the ring if a frozen state may share
// it.
func (t *sessions) unshareRing(s *session) {
	if s.ringFreezes != t.freezes {
		s.ring, s.ringFreezes = slices.Clone(s.ring), t.freezes
	}
}

// acknowledge forgets the outcomes of all of s's sequences below mark.
func (t *sessions) acknowledge(s *session, mark Sequence) {
	if mark <= s.acked {
		return
	}
	t.unshareRing(s)
	for i := range min(mark-s.acked, Sequence(len(s.ring))) {
		*s.at(s.acked + i) = outcome{}
	}
	s.acked = mark
}

// at returns the slot of sequence q, which the ring must cover. Call unshareRing before writing to
// it.
func (s *session) at(q Sequence) *outcome { return &s.ring[q&Sequence(len(s.ring)-1)] }
