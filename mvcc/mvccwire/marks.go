package mvccwire

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// A mark is a field of flotilla's own at the start of a command's message. etcd's requests have no field of these numbers, and
// version 0.2 skips them.
const (
	claimField = 1000
	exactField = 1001
)

var exactMark = AppendBool(nil, exactField, true)

// IsExact reports whether the message of a Put or Txn has the mark of Exact.
func IsExact(message []byte) bool { return bytes.HasPrefix(message, exactMark) }

// Exact returns a Put or Txn that is refused if the record of one of its puts takes the keyspace beyond its quota. Without the mark
// only the request is weighed, which lacks the values that puts with ignore_value store again. Version 0.2 would apply what later
// ones refuse, so the mark must wait until every node knows it.
func Exact(command []byte) []byte { return slices.Concat(command[:1], exactMark, command[1:]) }

// Inexact returns command without the mark of Exact, which a client may have put into its request.
func Inexact(command []byte) []byte {
	if len(command) == 0 || !IsExact(command[1:]) {
		return command
	}
	message := command[1:]
	for IsExact(message) {
		message = message[len(exactMark):]
	}
	return Request(Op(command[0]), message)
}

// ClaimMark names the request for a lock or a leadership that a transaction belongs to. It does not change what the transaction does.
type ClaimMark struct {
	// Request is drawn at random by the node that serves the request.
	Request uint64
	// Key is the key that the transaction writes for the request. Without one, the transaction says that the request is given up.
	Key []byte
}

// claimTag begins a message that has a ClaimMark.
var claimTag = binary.AppendUvarint(nil, claimField<<3|typeBytes)

// Append appends m as a field. It must be the first of a TxnRequest.
func (m ClaimMark) Append(b []byte) []byte {
	return AppendBytes(b, claimField, append(binary.BigEndian.AppendUint64(nil, m.Request), m.Key...))
}

// ReadClaimMark returns the mark of a command, if it has one. Key is part of command.
func ReadClaimMark(command []byte) (_ ClaimMark, found bool) {
	if len(command) == 0 || Op(command[0]) != OpTxn || !bytes.HasPrefix(command[1:], claimTag) {
		return ClaimMark{}, false
	}
	f := Fields{Rest: command[1:]}
	if !f.Next() || len(f.Bytes) < 8 {
		return ClaimMark{}, false
	}
	return ClaimMark{Request: binary.BigEndian.Uint64(f.Bytes), Key: f.Bytes[8:]}, true
}
