package mvcc

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"math"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/state"
)

// This file defines how a keyspace's state is stored. The state is one ordered map of bytes,
// divided into tables. The first byte of a key in the map names its table. The comment on each
// table below has the form "rest of the map's key: value". In those comments, "key" is a
// client's key.
//
// These words are used:
//
//   - A position is a revision and the number of a change within it.
//   - A record is one change of a client's key, and is stored under its position. Its pair is the
//     encoded key and value.
//   - A version describes a record without the value, and has its position.
//
// The tables of keys and of history are the index: they lead from a client's key to its versions.
// For example, if the key "a" is put at the revisions 5 and 9, tableRecords has a record for each
// put. tableKeys has the version of revision 9, and tableHistory that of revision 5.
//
// The functions whose names end in Key append a key of the map to b.
const (
	tableAttached  = 'a' // lease, key: nothing; lists the keys that a lease has
	tableHistory   = 'h' // key, position (newest first): a version that a later one has replaced
	tableKeys      = 'k' // key: its latest version
	tableLeases    = 'l' // lease: TTL and the sequence number of the last renewal (stamp)
	tableUsers     = 'm' // name: user
	tableRoles     = 'o' // name: role
	tableIntervals = 'p' // role, access, end: the start of a range of keys that the role may access
	tableRecords   = 'r' // position: record
	tableParts     = 's' // index: one part of a large revision that is being copied from a source
)

// These are the bytes that each record and each lease add to the size of a keyspace, besides the
// record's pair. The size decides whether the quota refuses a write, so all releases must use the
// same numbers.
const (
	recordOverhead = state.RecordOverhead
	leaseOverhead  = state.LeaseOverhead
)

// maxHistoryKey is the longest key that the history table stores in full. It stores the SHA-256 of
// a longer one.
const maxHistoryKey = 128

// position orders the changes of a keyspace: sub numbers the changes within a revision, from 0. The
// zero position stands for none.
type position struct{ revision, sub int64 }

// endOf returns a position after all changes of a revision.
func endOf(revision int64) position { return position{revision, math.MaxInt64} }

// version is all that is known of one change of a key, except for the value.
type version struct {
	position
	count int64 // etcd's Version: the puts since the key was created; 0 for a deletion
	// created is the revision at which the key was created.
	created int64
	lease   int64
	size    int64 // the length of the record's pair, in bytes
}

func (v version) exists() bool { return v.count > 0 }

// record is one change with its pair.
type record struct {
	position
	deleted  bool
	previous position // the position of the same key's previous change
	obsolete int64    // the running total head.obsolete before this change
	pair     []byte   // an mvccpb.KeyValue as etcd stores it
}

// appendOrdered encodes n so that the order of the bytes is that of the signed numbers. It flips
// the sign bit for that.
func appendOrdered(b []byte, n int64) []byte {
	return binary.BigEndian.AppendUint64(b, uint64(n)^1<<63)
}
func readOrdered(b []byte) int64 { return int64(binary.BigEndian.Uint64(b) ^ 1<<63) }

func latestKey(b, key []byte) []byte       { return append(append(b, tableKeys), key...) }
func leaseKey(b []byte, id int64) []byte   { return appendOrdered(append(b, tableLeases), id) }
func partKey(b []byte, index int64) []byte { return appendOrdered(append(b, tableParts), index) }

func attachedKey(b []byte, lease int64, key []byte) []byte {
	return append(appendOrdered(append(b, tableAttached), lease), key...)
}

func recordKey(b []byte, p position) []byte {
	return appendOrdered(appendOrdered(append(b, tableRecords), p.revision), p.sub)
}

// historyKey appends the key of a replaced version. The position is inverted, so that the versions
// of a key are sorted newest first.
func historyKey(b, key []byte, p position) []byte {
	// The key is preceded by its length. No key is empty, so the length 0 marks a hash.
	if len(key) > maxHistoryKey {
		sum := sha256.Sum256(key)
		b = append(append(b, tableHistory, 0), sum[:]...)
	} else {
		b = append(append(b, tableHistory, byte(len(key))), key...)
	}
	return appendOrdered(appendOrdered(b, ^p.revision), ^p.sub)
}

func appendNumbers(b []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		b = binary.AppendUvarint(b, uint64(n))
	}
	return b
}

// numbers is the unread rest of what appendNumbers wrote. Its method next reads one number, and
// returns 0 after the end.
type numbers []byte

func (b *numbers) next() int64 {
	n, size := binary.Uvarint(*b)
	*b = (*b)[max(size, 0):]
	return int64(n)
}

func boolToInt(set bool) int64 {
	if set {
		return 1
	}
	return 0
}

func (v version) append(b []byte) []byte {
	return appendNumbers(b, v.revision, v.sub, v.count, v.created, v.lease, v.size)
}

func readVersion(b numbers) version {
	return version{
		position: position{b.next(), b.next()},
		count:    b.next(),
		created:  b.next(),
		lease:    b.next(),
		size:     b.next(),
	}
}

// existsSince reports whether the encoded version b shows a key that exists, and was last changed
// at or before revision. It decodes only the fields that it needs, because counting a range calls
// it for each key.
func existsSince(b []byte, revision int64) bool {
	changed, revisionLen := binary.Uvarint(b)
	_, subLen := binary.Uvarint(b[revisionLen:])
	// The third number is version.count. The key exists if that is not 0, and a varint is 0 only if
	// its first byte is.
	return int64(changed) <= revision && b[revisionLen+subLen] != 0
}

func (r record) append(b []byte) []byte {
	return append(appendNumbers(b, boolToInt(r.deleted), r.previous.revision, r.previous.sub, r.obsolete), r.pair...)
}

func readRecord(key []byte, b numbers) record {
	r := record{
		// The key is the table's byte and two numbers of 8 bytes.
		position: position{readOrdered(key[1:]), readOrdered(key[9:])},
		deleted:  b.next() != 0,
		previous: position{b.next(), b.next()},
		obsolete: b.next(),
	}
	r.pair = b
	return r
}

func readLease(id int64, b numbers) Lease {
	return Lease{ID: id, TTL: b.next(), Stamp: uint64(b.next())}
}

// head is the part of the state that is always in memory. A copy of a head shares the slice Alarms,
// so that slice is replaced, never changed in place.
type head struct {
	state.Head
	// applied is the index of the last log entry that was applied.
	applied int64
	// term is the Raft term of that entry, or 0 if it is not known, as after a Restore.
	term         int64
	keys, leases int64
	authBytes    int64          // the size of all users and roles
	owner        *fileOwner     // nil in the header of a file from an earlier version
	writer       string         // the start that has committed the header, or "" before 0.10
	link         *linkwire.Link // Head.Link, decoded; nil if the keyspace follows no source

	// The next three fields are running totals of the bytes of records, since the last Restore.
	// written counts all records. For example, three puts of one key, of 100 bytes each with the
	// overhead, make written 300 and obsolete 200. A compaction at the latest revision then sets
	// reclaimed to 200, and the records that remain have written - reclaimed = 100 bytes.
	//
	// Replicas restore at different times, so the totals differ between replicas. Only the
	// differences between the three are equal on all.
	written   int64
	obsolete  int64 // counts the records that were replaced, and those of deletions
	reclaimed int64 // the value that obsolete had at the revision of the last compaction
}

// appendMetadata encodes the metadata for a file's header. That is the head h, and the progress s
// of the sweep, which removes compacted history from the file. appendFileFields adds the head's
// authBytes, term, owner and writer.
func appendMetadata(b []byte, h head, s sweep) []byte {
	b = appendNumbers(b, h.applied, h.keys, h.leases, h.written, h.obsolete, h.reclaimed)
	b = appendNumbers(b, s.goal, s.next.revision, s.next.sub, boolToInt(s.running))
	b = h.Append(b)
	return h.appendFileFields(b)
}

func readMetadata(b numbers) (h head, s sweep, err error) {
	h = head{
		applied:   b.next(),
		keys:      b.next(),
		leases:    b.next(),
		written:   b.next(),
		obsolete:  b.next(),
		reclaimed: b.next(),
	}
	s = sweep{
		goal:    b.next(),
		next:    position{b.next(), b.next()},
		running: b.next() != 0,
		removed: h.reclaimed,
	}
	h.Head, err = state.ReadHead(b)
	err = cmp.Or(err, h.readFileFields(b), h.decodeLink())
	return h, s, err
}
