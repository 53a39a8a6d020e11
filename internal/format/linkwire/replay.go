package linkwire

import (
	"encoding/binary"
	"fmt"
	"hash/crc64"
	"slices"

	"flotilla/internal/format/mvccwire"
)

// PlaceholderTTL is the TTL in seconds of a placeholder lease. A keyspace that follows a source
// grants one when it repeats a put whose lease it does not have yet. A later ItemGrant corrects
// the TTL.
const PlaceholderTTL = 61

// LeaseWarning returns a warning about a lease that the source granted just before the keyspace
// stopped following it. The sentence begins with lease, a phrase that names that lease.
func LeaseWarning(lease string) string {
	return fmt.Sprintf("%s may be missing, or have a TTL of %d s in place of its own", lease, PlaceholderTTL)
}

// A keyspace that follows a source repeats (replays) the source's changes. Its leader proposes them
// to the keyspace's log as replay commands.
//
// A replay command is the byte mvccwire.OpReplay, followed by protobuf fields that are called
// items. The items are applied in order, and either all or none.
//
// The bulk of the data is in chunks. A chunk carries a protobuf message of one of two kinds: the
// events of one revision, or all users and roles. A small message travels whole. A large one is cut
// into parts, which the keyspace collects and applies together with the last. The type Encoder
// packs these into commands.
//
// These are the field numbers of the items.
const (
	ItemTerm    = iota + 1 // see InTerm
	ItemGrant              // a Lease to grant
	ItemDrop               // the id of a lease to drop
	ItemCompact            // a revision to compact at
	ItemWhole              // a Chunk with a whole message
	ItemPart               // a Chunk with a part of a message
	ItemAmend              // see Amend
	// ItemTime is the time of the proposal, in Unix milliseconds. If the command shows that the
	// keyspace has diverged from its source, the link records this time as Link.Since.
	ItemTime
)

// These are the field numbers in the message of a revision. The message has one field for each
// event, in the order of the events.
const (
	EventPut    = iota + 1 // the KeyValue, in etcd's encoding
	EventDelete            // the deleted key
)

// These are the field numbers in the message that replaces all users and roles. The function Users
// describes their content.
const (
	UsersRevision = iota + 1
	UsersEnabled
	UsersUser // repeated
	UsersRole // repeated
)

// Lease is a lease of the source, with the TTL that it was granted.
type Lease struct{ ID, TTL int64 }

// These are the field numbers of an encoded Lease.
const (
	leaseID = iota + 1
	leaseTTL
)

// ReadLease decodes an ItemGrant.
func ReadLease(item []byte) (Lease, error) {
	var n [leaseTTL + 1]int64
	err := mvccwire.Decode(item, n[:], nil)
	return Lease{n[leaseID], n[leaseTTL]}, err
}

// Chunk carries the message of a revision or of the users, or a part of it. Parts may be cut
// anywhere, even inside a value.
type Chunk struct {
	Revision int64 // 0 for the users
	Body     []byte
	// Growth estimates the bytes that applying the chunk writes. It is used only to admit the
	// command to the log, and has no effect when the command is applied.
	Growth int64

	// Index, Sum and Last are set only in a part of a message. Index counts the parts from 0, and
	// Last marks the final one.
	Index int64
	Sum   uint64 // see SumAfter
	Last  bool
}

// These are the field numbers of an encoded Chunk.
const (
	chunkRevision = iota + 1
	chunkGrowth
	chunkIndex
	chunkSum
	chunkLast
	chunkBody
)

// SumAfter returns the checksum of the message up to the end of p, given the checksum up to the end
// of the previous part. Each part carries that value as Sum, so that parts of two different
// messages are never joined.
func (p Chunk) SumAfter(previous uint64) uint64 {
	if p.Index == 0 {
		previous = uint64(p.Revision)
	}
	return crc64.Update(previous, crc64.MakeTable(crc64.ECMA), p.Body)
}

// appendAs appends p to b as the field item, which is ItemWhole or ItemPart. It encodes the small
// fields first, so that the length is known and Body is copied only once.
func (p Chunk) appendAs(b []byte, item int) []byte {
	var buffer [64]byte
	head := appendInts(buffer[:0], []int64{
		chunkRevision: p.Revision,
		chunkGrowth:   p.Growth,
		chunkIndex:    p.Index,
		chunkSum:      int64(p.Sum),
	})
	head = mvccwire.AppendLength(mvccwire.AppendBool(head, chunkLast, p.Last), chunkBody, len(p.Body))
	return append(append(mvccwire.AppendLength(b, item, len(head)+len(p.Body)), head...), p.Body...)
}

// ReadChunk decodes an ItemWhole or ItemPart. The returned Body points into item.
func ReadChunk(item []byte) (Chunk, error) {
	var n [chunkLast + 1]int64
	var b [chunkBody + 1][]byte
	err := mvccwire.Decode(item, n[:], b[:])
	return Chunk{
		Revision: n[chunkRevision],
		Body:     b[chunkBody],
		Growth:   n[chunkGrowth],
		Index:    n[chunkIndex],
		Sum:      uint64(n[chunkSum]),
		Last:     n[chunkLast] != 0,
	}, err
}

// Leases returns the commands that drop and grant leases. They create no new revision. If the
// keyspace already has a lease, a grant only corrects the TTL. A lease that still has keys is not
// dropped, since the deletions of those keys have yet to arrive from the source.
func Leases(grant []Lease, drop []int64) [][]byte {
	var e Encoder
	for _, id := range drop {
		e.command = mvccwire.AppendInt(e.commandWithRoom(), ItemDrop, id)
	}
	for _, l := range grant {
		e.Lease(l.ID, l.TTL)
	}
	return e.Flush()
}

// Compact returns the command that compacts the keyspace at a revision. The command does nothing if
// the keyspace is already compacted that far.
func Compact(revision int64) []byte {
	// Encode the revision by hand, because AppendInt would leave out a 0. Even a compaction at 0
	// must be repeated, since it is visible in the answer to etcd's call HashKV. ItemCompact << 3
	// is the protobuf tag of that field as a varint.
	return binary.AppendUvarint([]byte{byte(mvccwire.OpReplay), ItemCompact << 3}, uint64(revision))
}

// Users returns the commands that replace all users and roles atomically. enabled says whether the
// source has authentication on. users and roles are encoded as etcd stores them. A user whose
// password stays the same stays logged in.
//
// sourceRevision is the source's Auth revision, which counts its changes of users and roles. The
// commands do nothing if it is not 0 and is lower than the revision that was copied last
// (Link.AuthRevision).
func Users(sourceRevision uint64, enabled bool, users, roles [][]byte) [][]byte {
	var e Encoder
	body := mvccwire.AppendBool(mvccwire.AppendInt(nil, UsersRevision, int64(sourceRevision)), UsersEnabled, enabled)
	for _, u := range users {
		body = mvccwire.AppendBytes(body, UsersUser, u)
	}
	for _, r := range roles {
		body = mvccwire.AppendBytes(body, UsersRole, r)
	}
	e.chunk.Body = body
	e.cutParts()
	e.endChunk()
	return e.Flush()
}

// Amend returns a command that runs an encoded Txn whatever the state of the link, so also while
// the keyspace refuses clients' writes. Package salvage removes its placeholder keys with it.
func Amend(txn []byte) []byte {
	return mvccwire.AppendBytes([]byte{byte(mvccwire.OpReplay)}, ItemAmend, txn)
}

// InTerm returns a copy of a command of this package that takes effect only in a log entry of the
// given term, unless that term is 0. A deposed leader's proposals are forwarded to the new leader,
// and may carry outdated state of the source. Without the term, they could bring back a dropped
// lease or an old password.
func InTerm(command []byte, term uint64) []byte {
	return mvccwire.AppendInt(slices.Clip(command), ItemTerm, int64(term))
}

// items returns the fields of a replay command. For any other command it returns none.
func items(command []byte) mvccwire.Fields {
	if len(command) == 0 || mvccwire.Op(command[0]) != mvccwire.OpReplay {
		return mvccwire.Fields{}
	}
	return mvccwire.Fields{Rest: command[1:]}
}

// Growth returns about how many bytes a replay command adds to the keyspace's file.
func Growth(command []byte) (size int64) {
	for f := items(command); f.Next(); {
		switch f.Number {
		case ItemGrant:
			size += entryBytes
		case ItemWhole, ItemPart:
			p, _ := ReadChunk(f.Bytes) // if it is malformed, the keyspace will refuse it
			size += p.Growth
		}
	}
	return size
}

// MayJumpRevision reports whether a command may raise the revision by more than one. A replay
// command may hold several of the source's revisions. The commands of the link and a recovery count
// too, because they may skip revisions (see MayBump).
func MayJumpRevision(command []byte) bool {
	return len(command) > 0 &&
		slices.Contains([]mvccwire.Op{mvccwire.OpReplay, mvccwire.OpLink, mvccwire.OpRecover}, mvccwire.Op(command[0]))
}

// MayBump reports whether a command may raise the revision without writing a key. Two commands do
// that: a recovery of the keyspace, and the step Promote of the link, which is the keyspace's tie
// to its source.
func MayBump(command []byte) bool {
	if len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpLink {
		c, _ := ReadChange(command[1:])
		return c.Step == Promote
	}
	return len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpRecover
}

// TruncateAfter removes from a replay command the revisions that are higher than the parameter
// last. It returns the resulting command, and reports whether it has removed anything.
func TruncateAfter(command []byte, last int64) (_ []byte, shortened bool) {
	f := items(command)
	// rest is the end of the command, from the current item on.
	for rest := f.Rest; f.Next(); rest = f.Rest {
		if p, _ := ReadChunk(f.Bytes); f.Number == ItemWhole && p.Revision > last {
			// Cut the command before this item. InTerm has put the term at the very end, so read it
			// from the part that is cut off, and append it again.
			var n [ItemTerm + 1]int64
			_ = mvccwire.Decode(rest, n[:], nil) // the leader has checked the encoding
			return InTerm(command[:len(command)-len(rest)], uint64(n[ItemTerm])), true
		}
	}
	return command, false
}
