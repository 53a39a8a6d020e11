// Package kvwire defines the types, limits and encodings that the key-value machine (kv) and the
// client protocol (client/protocol) share. Both export the names as aliases, so programs need not
// import this package.
//
// A session lets a client repeat a write safely. The client opens a session in a group, and gives
// each of its writes a rising Sequence. The group keeps each write's result, and answers a
// repetition with that result without applying it again. Each write also carries the client's
// acknowledged mark, which says that the client has the results of all lower sequences, so that the
// group may forget them.
package kvwire

import (
	"math"

	"flotilla/raft/wire"
)

// Limits of the store. All replicas must agree on them, so they change only with the version of
// kv's commands.
const (
	// MaxKeyBytes limits a key, so that one node of the store's tree stays within a few pages.
	MaxKeyBytes = 4096
	// MaxValueBytes bounds a value, so that it fits one log entry together with its key.
	MaxValueBytes = 1 << 20
	// MaxPageItems bounds the items in one page of a scan.
	MaxPageItems = 1000
)

// Revision counts the writes of one group. A key has the revision of its last write, or 0 if it
// does not exist.
type Revision uint64

// SessionID identifies a session within its group.
type SessionID uint64

// NoSession marks a write outside of any session. If such a write is repeated, it may be
// applied twice.
const NoSession SessionID = 0

// Sequence numbers the writes of a session in rising order; 0 is invalid. Start at a random number:
// a cluster restored from a backup reissues session ids, and two clients with the same id must not
// use the same sequences.
type Sequence uint64

// Precondition is the revision that a write requires of its key, plus one. The zero value requires
// nothing.
type Precondition uint64

// AtRevision requires that the key's revision is r. If r is 0, the key must not exist.
func AtRevision(r Revision) Precondition {
	// min prevents an overflow; no key gets such a revision
	return Precondition(min(r, math.MaxUint64-1)) + 1
}

// Revision returns the required revision, and whether there is one.
func (p Precondition) Revision() (Revision, bool) { return Revision(p) - 1, p != 0 }

// Outcome is a group's answer to a command or a get.
type Outcome uint8

// These are the outcomes. Their numbers never change. With any outcome other than OK, the command
// has changed no key.
const (
	// OK means success.
	OK Outcome = 1
	// Conflict means that the precondition does not hold. The answer carries the key's present
	// revision.
	Conflict Outcome = 2
	// NotFound means that the key does not exist.
	NotFound Outcome = 3
	// SessionExpired means that the session was closed, evicted or never opened. An earlier try may
	// have been applied.
	SessionExpired Outcome = 4
	// Acknowledged means that the write's sequence is below the session's acknowledged mark, so its
	// result is not kept any more.
	Acknowledged Outcome = 5
	// Window means that the write's sequence is kv.MaxWindow or more ahead of the session's
	// acknowledged mark.
	Window Outcome = 6
	// Invalid means that the key or value breaks a limit, or that the sequence numbers are
	// inconsistent.
	Invalid Outcome = 7
)

// Item is a key with its value and revision.
type Item struct {
	Key      []byte
	Value    []byte
	Revision Revision
}

// AppendWrite appends the fields common to a put and a delete. acked is the session's acknowledged
// mark. The value of a put follows these fields. A client's request and the command in the log both
// end in these bytes, so a server copies them instead of encoding them again.
func AppendWrite(dst []byte, session SessionID, seq, acked Sequence, require Precondition, key []byte) []byte {
	dst = wire.AppendUint(dst, uint64(session))
	dst = wire.AppendUint(dst, uint64(seq))
	dst = wire.AppendUint(dst, uint64(acked))
	if revision, ok := require.Revision(); ok {
		dst = wire.AppendUint(dst, uint64(revision))
	} else {
		dst = wire.AppendNil(dst)
	}
	return wire.AppendBytes(dst, key)
}

// ReadWrite reads what AppendWrite wrote. The key aliases r's input.
func ReadWrite(r *wire.Reader) (session SessionID, seq, acked Sequence, require Precondition, key []byte) {
	session, seq, acked = SessionID(r.Uint()), Sequence(r.Uint()), Sequence(r.Uint())
	if !r.Nil() {
		require = AtRevision(Revision(r.Uint()))
	}
	return session, seq, acked, require, r.Bytes()
}
