package kv

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Restore replaces the machine's state with the snapshot in state, and implements
// multiraft.Snapshotter. It refuses a snapshot that is truncated, has trailing bytes, is out of
// order or exceeds a limit. The error is a *wire.DecodeError, or comes from the reader. The new
// state is built beside the old one, which stays unchanged after an error.
func (m *Machine) Restore(at wire.Index, state io.Reader) error {
	next := New()
	if err := next.read(&stateReader{src: state}); err != nil {
		return fmt.Errorf("restore key-value state as of %d: %w", at, err)
	}
	*m = *next
	return nil
}

// read fills an empty machine from a snapshot. That is a sequence of msgpack records:
//  1. A header with the version, the revision, the last session id, and the numbers of sessions and
//     of items.
//  2. The sessions, the most recently used first. A session remembers the results of one client's
//     recent writes, so that a repeated write is not applied twice.
//  3. The items, by rising key. Each is a key, its value and its revision.
//
// A wire.Reader remembers its first error, so the code checks for one only after several reads.
// UintMax reads a number, and fails if it exceeds the given limit.
func (m *Machine) read(s *stateReader) error {
	var sessions, items uint64
	err := s.record(func(r *wire.Reader) {
		r.Array(5)
		if v := r.Uint(); r.Err() == nil && v != stateVersion {
			r.Fail(fmt.Sprintf("state of version %d", v), wire.ErrInvalid)
		}
		m.revision = Revision(r.UintMax(wire.MaxNumber))
		m.sessions.lastID = SessionID(r.UintMax(wire.MaxNumber))
		sessions, items = r.UintMax(MaxSessions), r.UintMax(wire.MaxNumber)
	})
	if err != nil {
		return err
	}
	if err := m.readSessions(s, sessions); err != nil {
		return err
	}
	if err := m.readItems(s, items); err != nil {
		return err
	}
	return s.end()
}

// readSessions reads count sessions into the machine.
func (m *Machine) readSessions(s *stateReader, count uint64) error {
	for range count {
		var next *session
		if err := s.record(func(r *wire.Reader) { next = m.readSession(r) }); err != nil {
			return err
		}
		m.sessions.pushBack(next)
	}
	return nil
}

// readItems reads count items into the machine.
func (m *Machine) readItems(s *stateReader, count uint64) error {
	lastKey := ""
	for range count {
		var key, value []byte
		var it item
		err := s.record(func(r *wire.Reader) { key, value, it.revision = m.readItem(r, lastKey) })
		if err != nil {
			return err
		}
		lastKey, it.value = join(key, value)
		m.tree.Load(lastKey, it)
		m.bytes += uint64(len(key) + len(value))
	}
	return nil
}

// readSession reads a session. It checks that the machine has no session with that id yet, and that
// the session stays within the limits.
//
// A client numbers its writes with a sequence. The session keeps their results in a ring buffer.
// The record is an array that begins with three elements: the id, the sequence below which the
// client has acknowledged all results (acked), and the size of the ring. Two elements follow for
// each result from acked on: its status and its revision.
func (m *Machine) readSession(r *wire.Reader) *session {
	n := r.ArrayLen(3 + 2*MaxWindow)
	s := &session{id: SessionID(r.UintMax(uint64(m.sessions.lastID))), acked: Sequence(r.Uint())}
	// The ring must fit the limit for one session, and what is left of the limit for all sessions.
	size := int(r.UintMax(uint64(min(MaxWindow, MaxResults-m.sessions.totalSlots))))
	kept := (n - 3) / 2
	if r.Err() != nil {
		return nil
	}
	// The array must consist of the three elements and whole pairs, and the ring must hold
	// all pairs.
	validLength := n%2 != 0 && kept >= 0 && kept <= size
	// The size is either 0, for no ring, or a power of two that is at least firstResults.
	validSize := size == 0 || (size >= firstResults && size&(size-1) == 0)
	isNew := s.id != NoSession && m.sessions.byID[s.id] == nil
	if !validLength || !validSize || !isNew || s.acked == 0 {
		r.Fail("session", wire.ErrInvalid)
		return nil
	}
	if size > 0 {
		s.ring = make([]outcome, size)
	}

	for i := range kept {
		o := outcome{
			status:   Status(r.UintMax(uint64(StatusInvalid))),
			revision: Revision(r.UintMax(uint64(m.revision))),
		}
		// Status 0 is an empty slot of the ring. It must have no revision. It cannot be the last
		// one, because a snapshot leaves out the empty slots at the end.
		if o.status == 0 && (o.revision != 0 || i == kept-1) {
			r.Fail("result of a session", wire.ErrInvalid)
		}
		*s.at(s.acked + Sequence(i)) = o
	}
	return s
}

// readItem reads an item, whose key must sort after last. key and value point into the reader's
// buffer, and are valid only until the next read.
func (m *Machine) readItem(r *wire.Reader, last string) (key, value []byte, revision Revision) {
	r.Array(3)
	key, value = r.Bytes(), r.Bytes()
	revision = Revision(r.UintMax(uint64(m.revision)))
	tooLarge := len(key) > MaxKeyBytes || len(value) > MaxValueBytes
	if r.Err() == nil && (tooLarge || revision == 0 || string(key) <= last) {
		r.Fail("item", wire.ErrInvalid)
	}
	return key, value, revision
}

// join returns key and value as two parts of one new string. That takes one allocation for both,
// and keeps no reference to the buffer that they came from.
func join(key, value []byte) (k, v string) {
	var both strings.Builder
	both.Grow(len(key) + len(value))
	_, _ = both.Write(key) // a Builder never returns an error
	_, _ = both.Write(value)
	return both.String()[:len(key)], both.String()[len(key):]
}

// stateReader reads records from a stream. Its buffer grows to fit the largest record.
type stateReader struct {
	src   io.Reader
	buf   bytes.Buffer // the bytes that were read from src, and not decoded yet
	ended bool         // src has nothing more
	used  int64        // bytes decoded so far
}

// record decodes one record by calling read. If the record is incomplete, it fetches more input and
// calls read again from the record's start.
func (s *stateReader) record(read func(*wire.Reader)) error {
	for {
		r := wire.NewReader(s.buf.Bytes())
		read(r)
		err := r.Err()
		if err == nil {
			s.buf.Next(r.Offset())
			s.used += int64(r.Offset())
			return nil
		}
		if s.ended || !errors.Is(err, wire.ErrShort) {
			return s.withStreamOffset(err)
		}
		if s.buf.Len() >= maxRecordBytes {
			return s.withStreamOffset(&wire.DecodeError{What: "record", Err: wire.ErrLimit})
		}
		if err := s.fill(); err != nil {
			return err
		}
	}
}

// end checks that the stream ends here.
func (s *stateReader) end() error {
	for s.buf.Len() == 0 && !s.ended {
		if err := s.fill(); err != nil {
			return err
		}
	}
	if s.buf.Len() > 0 {
		return s.withStreamOffset(&wire.DecodeError{What: "end of the state", Err: wire.ErrTrailing})
	}
	return nil
}

// withStreamOffset converts the offset in a decoding error from one within the buffer to one within
// the whole stream, and returns the error.
func (s *stateReader) withStreamOffset(err error) error {
	if bad, ok := errors.AsType[*wire.DecodeError](err); ok {
		bad.Offset = int(min(s.used+int64(bad.Offset), math.MaxInt))
	}
	return err
}

// fill reads more input, or sets ended.
func (s *stateReader) fill() error {
	_, err := io.CopyN(&s.buf, s.src, fillBytes)
	assert.That(s.buf.Len() <= 2*maxRecordBytes, "a buffer of %d bytes for records of %d", s.buf.Len(), maxRecordBytes)
	if errors.Is(err, io.EOF) {
		s.ended, err = true, nil
	}
	return err
}
