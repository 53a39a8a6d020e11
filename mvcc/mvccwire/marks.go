package mvccwire

import (
	"bytes"
	"encoding/binary"
)

// lockRequestField is the field of a ClaimMark.
//
// A mark is an extension field of flotilla's own at the start of a command's message. etcd's
// requests have no field of its number, and version 0.2 skips it. A client can write one too, and a
// node of 0.2 would pass that on. So a mark must not change what a command does while such a node
// may be a member.
const lockRequestField = 1000

// ClaimMark tags a transaction with the lock or election request that it belongs to. It does not
// change what the transaction does.
type ClaimMark struct {
	// Request is drawn at random by the node that serves the request.
	Request uint64
	// Key is the key that the transaction writes for the request. Without one, the transaction says
	// that the request is cancelled.
	Key []byte
}

// lockRequestTag begins a message that has a ClaimMark.
var lockRequestTag = binary.AppendUvarint(nil, lockRequestField<<3|typeBytes)

// Append appends m as a field. It must be the first of a TxnRequest, to which RequestAs may add
// a caller.
func (m ClaimMark) Append(b []byte) []byte {
	return AppendBytes(b, lockRequestField, append(binary.BigEndian.AppendUint64(nil, m.Request), m.Key...))
}

// WithoutMarks returns a message without the marks at its start.
func WithoutMarks(message []byte) []byte {
	for f := (Fields{Rest: message}); f.Next() && (f.Number == lockRequestField || f.Number == callerField); {
		message = f.Rest
	}
	return message
}

// ReadClaimMark returns the mark of a command, if it has one. Key is part of command.
func ReadClaimMark(command []byte) (_ ClaimMark, found bool) {
	if len(command) == 0 || Op(command[0]) != OpTxn {
		return ClaimMark{}, false
	}
	_, message, _ := cutCallerField(command[1:])
	f := Fields{Rest: message}
	if !bytes.HasPrefix(message, lockRequestTag) || !f.Next() || len(f.Bytes) < 8 {
		return ClaimMark{}, false
	}
	return ClaimMark{Request: binary.BigEndian.Uint64(f.Bytes), Key: f.Bytes[8:]}, true
}

// timeTag begins the field that AppendTime adds. It has a fixed size, so Fields skips it, and no
// command depends on it.
var timeTag = binary.AppendUvarint(nil, timeField<<3|typeFixed64)

const timeField = 1002

// AppendTime appends the time at which a leader proposes a command, in Unix milliseconds. The
// command must be well-formed.
func AppendTime(command []byte, millis int64) []byte {
	return binary.LittleEndian.AppendUint64(append(command, timeTag...), uint64(millis))
}

// ReadTime returns the time that AppendTime has appended last. A value that merely ends like such a
// field is not taken for one.
func ReadTime(command []byte) (millis int64, found bool) {
	// The field would be the tag and 8 bytes. It is one only if all before it is a complete
	// message.
	at := len(command) - len(timeTag) - 8
	if at < 1 || !bytes.HasPrefix(command[at:], timeTag) || Decode(command[1:at], nil, nil) != nil {
		return 0, false
	}
	return int64(binary.LittleEndian.Uint64(command[at+len(timeTag):])), true
}
