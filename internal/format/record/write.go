package record

import (
	"bytes"
	"slices"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"flotilla/raft/wire"
)

// encoded holds the msgpack library's output for one record.
//
// A record is written in two passes. First the library encodes the Go value into this buffer. Then
// the methods here consume that output value by value, and append each in the form that all
// versions of flotilla read. They are guided by the record's shape (shape.go), which has the kind
// and the limit of each value.
//
// The second pass is needed because the library writes things that readers refuse: nil for a nil
// list, signed numbers, optional fields that are zero, and texts and lists of any length.
type encoded struct {
	bytes   bytes.Buffer
	decoder msgpack.Decoder // reads from bytes, without buffering
}

var encodings = sync.Pool{New: func() any { return new(encoded) }}

// encode returns a buffer with the library's encoding of v. The caller must call release.
func encode(v any) *encoded {
	e := encodings.Get().(*encoded)
	e.bytes.Reset()
	e.decoder.Reset(&e.bytes)
	encoder := msgpack.GetEncoder()
	defer msgpack.PutEncoder(encoder)
	encoder.Reset(&e.bytes)
	encoder.SetCustomStructTag(tagKey)
	encoder.UseArrayEncodedStructs(true)
	encoder.UseCompactInts(true)
	must(encoder.Encode(v))
	return e
}

func (e *encoded) release() { encodings.Put(e) }

// write consumes the next value, which has shape s, and appends it to dst. It reports whether the
// value is zero, so that an optional field can be left out.
func (e *encoded) write(dst []byte, s *shape) (_ []byte, zero bool) {
	switch s.kind {
	case kindBool:
		v, err := e.decoder.DecodeBool()
		must(err)
		return wire.AppendBool(dst, v), !v
	case kindNumber:
		v, err := e.decoder.DecodeUint64()
		must(err)
		return wire.AppendUint(dst, v), v == 0
	case kindText:
		v := e.content()
		return wire.AppendString(dst, string(v[:s.lengthToWrite(len(v))])), len(v) == 0
	case kindBytes, kindFixedBytes, kindBinaryText:
		v := e.content()
		return wire.AppendBytes(dst, v), len(v) == 0
	case kindList, kindFixedList, kindNodeSet:
		return e.writeList(dst, s)
	}
	// The value is a struct.
	return e.writeStruct(dst, s, nil)
}

// writeList consumes a list and appends it to dst, like write. It drops the elements beyond the
// limit of the tag "cut".
func (e *encoded) writeList(dst []byte, s *shape) (_ []byte, zero bool) {
	n := e.arrayLen()
	kept := s.lengthToWrite(n)
	dst = wire.AppendArray(dst, kept)
	for range kept {
		dst, _ = e.write(dst, s.element)
	}
	for range n - kept {
		must(e.decoder.Skip())
	}
	return dst, n == 0
}

// writeStruct consumes a struct and appends it to dst, like write. The numbers in head, such as a
// version, come first in the struct's array. Optional fields at the end that are zero are left out.
func (e *encoded) writeStruct(dst []byte, s *shape, head []uint64) (_ []byte, zero bool) {
	headerStart := len(dst)
	dst = wire.AppendArray(dst, len(head)+e.arrayLen())
	headerEnd := len(dst)
	for _, v := range head {
		dst = wire.AppendUint(dst, v)
	}

	// Write all fields. The first s.required must be kept, and so must all up to the last one that
	// is not zero. kept is their number, and end is the offset at which they end.
	kept := 0
	end := len(dst)
	zero = true
	for i, f := range s.fields {
		var fieldZero bool
		dst, fieldZero = e.write(dst, f)
		if i < s.required || !fieldZero {
			kept = i + 1
			end = len(dst)
			zero = zero && fieldZero
		}
	}

	// Cut off the other fields, and correct the length in the array's header.
	if kept < len(s.fields) {
		var header [5]byte
		dst = slices.Replace(dst[:end], headerStart, headerEnd, wire.AppendArray(header[:0], len(head)+kept)...)
	}
	return dst, zero
}

// arrayLen consumes the header of an array, or a nil.
func (e *encoded) arrayLen() int {
	n, err := e.decoder.DecodeArrayLen()
	must(err)
	return max(n, 0)
}

// content consumes a string, a binary or a nil, and returns its bytes.
func (e *encoded) content() []byte {
	n, err := e.decoder.DecodeBytesLen()
	must(err)
	if n < 0 {
		return nil
	}
	return e.bytes.Next(n)
}

// lengthToWrite returns how much is written of a text or a list of length n. That is all of it,
// unless the field's tag "cut" has it truncated to its limit.
func (s *shape) lengthToWrite(n int) int {
	if s.cut {
		return min(n, int(s.limit))
	}
	return n
}
