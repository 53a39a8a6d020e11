package kv

import (
	"fmt"
	"math"

	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// commandVersion is the first field of every command and query. Any other version is an error.
const commandVersion = kvwire.Version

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
	// OpRaise takes the group's revision to at least Floor, and changes no key. A recovery uses it
	// to skip the revisions of lost writes. It needs upgrade level 10.
	OpRaise Op = kvwire.OpRaise
)

// Command is one command of a group's log.
//
// A client opens a session, and numbers its writes within it by Sequence. The machine keeps the
// result of each write, so that a repeated write is answered and not applied again.
type Command struct {
	Op Op
	// OpPut and OpDelete use Session, Sequence and Acked, and OpClose uses only Session. Acked is
	// the client's promise never to repeat a write with a lower sequence, so the machine can forget
	// the results of those writes.
	Session  SessionID
	Sequence Sequence
	Acked    Sequence
	// Require makes an OpPut or OpDelete conditional on the revision of Key. The zero value sets no
	// condition.
	Require Precondition
	Key     []byte
	Value   []byte
	// Floor is the only field of OpRaise.
	Floor Revision
}

// AppendCommand appends the encoding of c to dst. The section "kv commands" of
// FORMAT.md describes the encoding.
func AppendCommand(dst []byte, c *Command) []byte {
	switch c.Op {
	case OpPut, OpDelete:
		// With nil fields, AppendEncodedWrite appends only the array's header, the version and the
		// operation. The fields follow.
		dst = kvwire.AppendWrite(AppendEncodedWrite(dst, c.Op, nil), c.Session, c.Sequence, c.Acked, c.Require, c.Key)
		if c.Op == OpPut {
			dst = wire.AppendBytes(dst, c.Value)
		}
		return dst
	case OpClose:
		dst = appendHead(wire.AppendArray(dst, 3), c.Op)
		return wire.AppendUint(dst, uint64(c.Session))
	case OpRaise:
		return kvwire.AppendRaise(dst, c.Floor)
	default:
		// OpOpen has no fields.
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

// Vet returns an error for a command that Apply could not decode. Call it before proposing a
// command, because such a command in the log would take the group out of service on every node.
func Vet(command []byte) error {
	_, err := DecodeCommand(command)
	return err
}

// DecodeCommand decodes one command. Key and Value point into b. Their sizes are not checked here:
// a command whose key is too long is well-formed, and is refused when it is applied. Errors are
// *wire.DecodeError.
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
	case c.Op == OpRaise && n == 3:
		c.Floor = Revision(r.UintMax(maxFloor))
	case c.Op == OpOpen && n == 2:
		// There are no fields to read.
	default:
		r.Fail("command", wire.ErrInvalid)
	}

	if err := r.Done(); err != nil {
		return Command{}, err
	}
	return c, nil
}
