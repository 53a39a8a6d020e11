package kv

import (
	"fmt"
	"math"

	"flotilla/kv/kvwire"
	"flotilla/raft/wire"
)

// commandVersion is the first field of every command and query. Any other version is an error.
const commandVersion = 1

// Op says what a Command does.
type Op uint8

// The operations. Numbers never change.
const (
	// OpPut sets Key to Value.
	OpPut Op = 1
	// OpDelete removes Key.
	OpDelete Op = 2
	// OpOpen opens a session; the result names it.
	OpOpen Op = 3
	// OpClose forgets Session and its results.
	OpClose Op = 4
)

// Command is one command of a group's log.
//
// A client opens a session, and numbers its writes within it by Sequence. The machine keeps the
// result of each write, so that a repeated write is answered and not applied again.
type Command struct {
	Op Op
	// Session, Sequence and Acked belong to OpPut and OpDelete, and OpClose uses Session only. The
	// client will never repeat a write with a sequence below Acked, so the machine can forget the
	// results of those.
	Session  SessionID
	Sequence Sequence
	Acked    Sequence
	// Require is the revision that OpPut or OpDelete requires of Key. The zero value requires
	// nothing.
	Require Precondition
	Key     []byte
	Value   []byte
}

// AppendCommand appends c's encoding to dst: docs/internals/format.md, "kv commands".
func AppendCommand(dst []byte, c *Command) []byte {
	switch c.Op {
	case OpPut, OpDelete:
		dst = kvwire.AppendWrite(AppendEncodedWrite(dst, c.Op, nil), c.Session, c.Sequence, c.Acked, c.Require, c.Key)
		if c.Op == OpPut {
			dst = wire.AppendBytes(dst, c.Value)
		}
		return dst
	case OpClose:
		dst = appendHead(wire.AppendArray(dst, 3), c.Op)
		return wire.AppendUint(dst, uint64(c.Session))
	default:
		return appendHead(wire.AppendArray(dst, 2), c.Op)
	}
}

func appendHead(dst []byte, op Op) []byte {
	return wire.AppendUint(wire.AppendUint(dst, commandVersion), uint64(op))
}

// AppendEncodedWrite appends a command of OpPut or OpDelete whose fields are already encoded as in
// [kvwire.AppendWrite]. It does not check them.
func AppendEncodedWrite(dst []byte, op Op, fields []byte) []byte {
	// The array has the version, the operation, and the five fields of kvwire.AppendWrite.
	n := 7
	if op == OpPut {
		n++ // the value
	}
	return append(appendHead(wire.AppendArray(dst, n), op), fields...)
}

// Vet returns an error for a command that Apply could not read. Call it before proposing: in the
// log, such a command would take the group out of service on every node.
func Vet(command []byte) error {
	_, err := DecodeCommand(command)
	return err
}

// DecodeCommand reads one command; Key and Value alias b. Sizes are not checked here: a key over
// its limit is a command that fails, not one that cannot be read. Errors are *wire.DecodeError.
func DecodeCommand(b []byte) (Command, error) {
	var r wire.Reader
	r.Reset(b)
	// A command is an array of the version, the operation and the operation's fields. A put is the
	// longest, with six fields.
	n := r.ArrayLen(8)
	version := r.Uint()
	if r.Err() == nil && version != commandVersion {
		r.Fail(fmt.Sprintf("command of version %d", version), wire.ErrInvalid)
	}

	c := Command{Op: Op(r.UintMax(math.MaxUint8))}
	switch {
	case c.Op == OpPut && n == 8:
		c.Session, c.Sequence, c.Acked, c.Require, c.Key = kvwire.ReadWrite(&r)
		c.Value = r.Bytes()
	case c.Op == OpDelete && n == 7:
		c.Session, c.Sequence, c.Acked, c.Require, c.Key = kvwire.ReadWrite(&r)
	case c.Op == OpClose && n == 3:
		c.Session = SessionID(r.Uint())
	case c.Op == OpOpen && n == 2:
	default:
		r.Fail("command", wire.ErrInvalid)
	}

	if err := r.Done(); err != nil {
		return Command{}, err
	}
	return c, nil
}
