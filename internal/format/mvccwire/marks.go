package mvccwire

import (
	"bytes"
	"encoding/binary"
)

// This file has fields that a node adds to a client's command, for example to say which Lock
// request a transaction serves. A command is one byte for the operation, followed by an etcd
// request in protobuf. flotilla adds fields of its own to that message, with numbers that etcd does
// not use. In order, a command consists of these parts, of which only the first and the fourth are
// always present:
//
//  1. the operation
//  2. the identity of the caller (callerField)
//  3. a ClaimMark (claimMarkField)
//  4. the fields of etcd's request
//  5. the leader's time (timeField)
//
// The second and third parts are called marks. Version 0.2 skipped the added fields when it applied
// a command, and did not remove them from a client's request, so its logs may have forged ones.
// Hence a mark must not change what a command does that may be from such a log.

// claimMarkField is the protobuf field number of a ClaimMark.
const claimMarkField = 1000

// ClaimMark tags a transaction with the Lock or Campaign request on whose behalf a node proposes
// it. It does not change what the transaction does. It is encoded as the 8 bytes of Request,
// followed by Key.
type ClaimMark struct {
	// Request identifies the request. The node that serves the request draws it at random.
	Request uint64
	// Key is the key that the transaction writes for the request. If Key is empty, the transaction
	// says that the request is cancelled.
	Key []byte
}

// claimMarkTag is the protobuf tag of a ClaimMark: its field number, and its wire type in the
// lowest three bits.
var claimMarkTag = binary.AppendUvarint(nil, claimMarkField<<3|typeBytes)

// Append appends m to b as a protobuf field. It must become the first field of a TxnRequest. Only
// the field with the caller's identity, which RequestAs adds, may come before it.
func (m ClaimMark) Append(b []byte) []byte {
	return AppendBytes(b, claimMarkField, append(binary.BigEndian.AppendUint64(nil, m.Request), m.Key...))
}

// WithoutMarks returns a message without the marks at its start.
func WithoutMarks(message []byte) []byte {
	for f := (Fields{Rest: message}); f.Next() && (f.Number == claimMarkField || f.Number == callerField); {
		message = f.Rest
	}
	return message
}

// ReadClaimMark returns the ClaimMark of a command, if it has one. Its Key points into command.
func ReadClaimMark(command []byte) (_ ClaimMark, found bool) {
	if len(command) == 0 || Op(command[0]) != OpTxn {
		return ClaimMark{}, false
	}
	_, message, _ := cutCallerField(command[1:])
	f := Fields{Rest: message}
	if !bytes.HasPrefix(message, claimMarkTag) || !f.Next() || len(f.Bytes) < 8 {
		return ClaimMark{}, false
	}
	return ClaimMark{Request: binary.BigEndian.Uint64(f.Bytes), Key: f.Bytes[8:]}, true
}

// timeTag is the protobuf tag of the field that AppendTime adds. The parser of commands (Fields)
// skips all fields of a fixed size, such as this one, so the time cannot affect what a
// command does.
var timeTag = binary.AppendUvarint(nil, timeField<<3|typeFixed64)

// timeField is the protobuf field number of the leader's time.
const timeField = 1002

// AppendTime appends the time at which a leader proposes a command, in Unix milliseconds. The
// command must be well-formed.
func AppendTime(command []byte, millis int64) []byte {
	return binary.LittleEndian.AppendUint64(append(command, timeTag...), uint64(millis))
}

// ReadTime returns the time that AppendTime has appended last. It is not misled by a command whose
// last value happens to end in bytes that look like that field.
func ReadTime(command []byte) (millis int64, found bool) {
	// The field is the tag and 8 bytes, so it would begin at the offset at. If the bytes before
	// that offset are no complete message, the tag lies inside another field's value.
	at := len(command) - len(timeTag) - 8
	if at < 1 || !bytes.HasPrefix(command[at:], timeTag) || Decode(command[1:at], nil, nil) != nil {
		return 0, false
	}
	return int64(binary.LittleEndian.Uint64(command[at+len(timeTag):])), true
}
