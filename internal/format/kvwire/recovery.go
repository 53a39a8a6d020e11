package kvwire

import (
	"math"

	"flotilla/raft/wire"
)

// This file has what a node needs to recover a group of kv. The node must not import package kv,
// because every program that embeds flotilla would then depend on it.

// Version is the first field of every command and query. OpRaise and QueryGet are values of
// the second. The numbers never change.
const (
	Version  = 1
	OpRaise  = 5
	QueryGet = 1
)

// MachineMark is the type of a field of kv.Machine, by which a node recognizes that machine.
type MachineMark struct{}

// appendHead appends the start of a command or query that has n fields, including these two.
func appendHead(dst []byte, n int, op uint64) []byte {
	return wire.AppendUint(wire.AppendUint(wire.AppendArray(dst, n), Version), op)
}

// AppendRaise appends the command that takes a group's revision to at least floor.
func AppendRaise(dst []byte, floor Revision) []byte {
	return wire.AppendUint(appendHead(dst, 3, OpRaise), uint64(floor))
}

// AppendGet appends a query for one key.
func AppendGet(dst, key []byte) []byte {
	return wire.AppendBytes(appendHead(dst, 3, QueryGet), key)
}

// DecodeValue decodes the answer to a query from AppendGet.
func DecodeValue(b []byte) (it Item, found bool, _ error) {
	var r wire.Reader
	r.Reset(b)
	r.Array(3)
	outcome := Outcome(r.UintMax(math.MaxUint8))
	it.Revision = Revision(r.Uint())
	it.Value = r.Bytes()
	if err := r.Done(); err != nil {
		return Item{}, false, err
	}
	return it, outcome == OK, nil
}
