package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
)

// These are the errors that a DecodeError wraps.
var (
	// ErrShort means that the input ends in the middle of a value, or that a length in it exceeds
	// the bytes that are left.
	ErrShort = errors.New("input too short")
	// ErrKind says that the input has another kind of msgpack value than was expected.
	ErrKind = errors.New("unexpected kind of value")
	// ErrLimit says that a count, a length or a number lies over its limit.
	ErrLimit = errors.New("over the limit")
	// ErrInvalid says that a value is of the right kind but makes no sense.
	ErrInvalid = errors.New("invalid value")
	// ErrTrailing says that bytes are left after the last value.
	ErrTrailing = errors.New("trailing bytes")
)

// DecodeError says where and why a Reader's input cannot be decoded.
type DecodeError struct {
	// Offset is the position of the offending value in the Reader's input.
	Offset int
	// What names the kind of value that was being read.
	What string
	// Err is one of ErrShort, ErrKind, ErrLimit, ErrInvalid, ErrTrailing.
	Err error
}

// Error implements the error interface.
func (e *DecodeError) Error() string {
	return fmt.Sprintf("decode %s at byte %d: %v", e.What, e.Offset, e.Err)
}

// Unwrap returns the reason.
func (e *DecodeError) Unwrap() error { return e.Err }

// Reader reads msgpack values one by one from a byte slice. It allocates only for strings and
// failures, and checks every declared length against the bytes left.
//
// In msgpack, each value begins with one byte, its code, which says what kind of value it is. For a
// small number, or a short string or array, the code itself holds the number or the length. These
// are the "fix" forms. Otherwise the number or the length follows the code, in big-endian order.
//
// After the first failure, every later call returns the zero value. So a decoder can read all its
// fields, and check Err once at the end. A count is 0 after a failure, so loops over it end.
//
// An integer is accepted in any width, and also in a signed form if it is not negative, because
// other encoders write it so.
type Reader struct {
	buf []byte
	off int
	err *DecodeError
}

// NewReader returns a Reader over b. The caller must not change b while it uses the Reader, or a
// slice that Bytes has returned.
func NewReader(b []byte) *Reader { return &Reader{buf: b} }

// Reset makes r read b from its start, and clears any failure.
func (r *Reader) Reset(b []byte) { *r = Reader{buf: b} }

// Err returns the first failure, always a *DecodeError, or nil.
func (r *Reader) Err() error {
	if r.err == nil {
		return nil
	}
	return r.err
}

// Len returns the number of bytes left, 0 after a failure.
func (r *Reader) Len() int {
	if r.err != nil {
		return 0
	}
	return len(r.buf) - r.off
}

// Offset returns the number of bytes read so far.
func (r *Reader) Offset() int { return r.off }

// Done fails with ErrTrailing if bytes are left, and returns the first failure.
func (r *Reader) Done() error {
	if r.err == nil && r.off < len(r.buf) {
		r.Fail("end", ErrTrailing)
	}
	return r.Err()
}

// Fail records a failure at the current offset, unless one is recorded already. Decoders call it
// for invalid values.
func (r *Reader) Fail(what string, err error) { r.failAt(r.off, what, err) }

func (r *Reader) failAt(off int, what string, err error) {
	if r.err == nil {
		r.err = &DecodeError{Offset: off, What: what, Err: err}
	}
}

// ArrayLen reads the header of an array and returns its number of elements. It fails if that
// exceeds limit. It also fails if it exceeds the bytes left, because each element takes at least
// one byte.
func (r *Reader) ArrayLen(limit int) int {
	off := r.off
	n := r.length("array", codeFixArray, codeFixArrayHi, noCode8, codeArray16, codeArray32)
	switch {
	case n > uint64(max(limit, 0)):
		r.failAt(off, "array", ErrLimit)
		return 0
	case n > uint64(r.Len()):
		r.failAt(off, "array", ErrShort)
		return 0
	}
	return int(n)
}

// Array reads the header of an array that must have exactly n elements.
func (r *Reader) Array(n int) {
	off := r.off
	if got := r.ArrayLen(math.MaxInt32); r.err == nil && got != n {
		r.failAt(off, "array of fixed length", ErrInvalid)
	}
}

// Uint reads a non-negative integer.
func (r *Reader) Uint() uint64 {
	// Most numbers are small: this path inlines into the decoders.
	if r.err == nil && r.off < len(r.buf) && r.buf[r.off] <= codeFixIntMax {
		r.off++
		return uint64(r.buf[r.off-1])
	}
	return r.wideUint()
}

// wideUint reads an integer whose value follows its code, in 1, 2, 4 or 8 bytes.
func (r *Reader) wideUint() uint64 {
	off := r.off
	c := r.code("uint")
	var v uint64
	switch c {
	case codeUint8, codeInt8:
		v = r.number("uint", 1)
	case codeUint16, codeInt16:
		v = r.number("uint", 2)
	case codeUint32, codeInt32:
		v = r.number("uint", 4)
	case codeUint64, codeInt64:
		v = r.number("uint", 8)
	default:
		r.failAt(off, "uint", ErrKind)
		return 0
	}

	// A signed integer must not be negative. The codes of the signed widths 8, 16, 32 and 64 are
	// consecutive, and follow those of the unsigned ones.
	if c >= codeInt8 {
		width := 8 << (c - codeInt8)
		signBit := v >> (width - 1)
		if signBit != 0 {
			r.failAt(off, "uint", ErrInvalid)
			return 0
		}
	}
	return v
}

// UintMax reads a non-negative integer of at most limit.
func (r *Reader) UintMax(limit uint64) uint64 {
	off := r.off
	v := r.Uint()
	if v > limit {
		r.failAt(off, "uint", ErrLimit)
		return 0
	}
	return v
}

// Bytes reads a binary value or nil. The result points into the input. Its capacity equals its
// length, so appending to it does not overwrite the input.
func (r *Reader) Bytes() []byte {
	if r.Nil() {
		return nil
	}
	n := r.length("bytes", noFixLo, noFixHi, codeBin8, codeBin16, codeBin32)
	return r.take("bytes", n)
}

// String reads a string of at most limit bytes. It allocates a copy.
func (r *Reader) String(limit int) string {
	off := r.off
	n := r.length("string", codeFixStr, codeFixStrHi, codeStr8, codeStr16, codeStr32)
	if n > uint64(max(limit, 0)) {
		r.failAt(off, "string", ErrLimit)
		return ""
	}
	return string(r.take("string", n))
}

// Bool reads a bool.
func (r *Reader) Bool() bool {
	c := r.code("bool")
	if c != codeTrue && c != codeFalse {
		r.failAt(r.off-1, "bool", ErrKind)
	}
	return c == codeTrue
}

// Nil consumes the next value if it is nil, and reports whether it was.
func (r *Reader) Nil() bool {
	if r.err != nil || r.off >= len(r.buf) || r.buf[r.off] != codeNil {
		return false
	}
	r.off++
	return true
}

// These are the arguments of length for a form of header that a type lacks.
const (
	noFixLo, noFixHi = 1, 0 // an empty range of codes
	noCode8          = 0
)

// length reads the header of a value that has a length, and returns the length. msgpack begins each
// value with a byte, the code, and has up to four forms of such a header. A code c in [lo, hi]
// means length c-lo. After code8, code16 or code32 follow 1, 2 or 4 bytes of length. If the type
// lacks the first form, pass noFixLo and noFixHi. If it lacks the second, pass noCode8.
func (r *Reader) length(what string, lo, hi, code8, code16, code32 byte) uint64 {
	switch c := r.code(what); {
	case lo <= c && c <= hi:
		return uint64(c - lo)
	case c == code8 && code8 != noCode8:
		return r.number(what, 1)
	case c == code16:
		return r.number(what, 2)
	case c == code32:
		return r.number(what, 4)
	}
	r.failAt(r.off-1, what, ErrKind)
	return 0
}

// code reads the first byte of the next value. After a failure it returns 0, which is the code of
// the small number 0. No caller accepts that, since Uint handles small numbers without
// calling code.
func (r *Reader) code(what string) byte {
	if r.Len() == 0 {
		r.Fail(what, ErrShort)
		return 0
	}
	r.off++
	return r.buf[r.off-1]
}

// number reads a big-endian number of size bytes. size is 1, 2, 4 or 8.
func (r *Reader) number(what string, size int) uint64 {
	if r.Len() < size {
		r.Fail(what, ErrShort)
		return 0
	}
	b := r.buf[r.off:]
	r.off += size
	switch size {
	case 1:
		return uint64(b[0])
	case 2:
		return uint64(binary.BigEndian.Uint16(b))
	case 4:
		return uint64(binary.BigEndian.Uint32(b))
	default:
		return binary.BigEndian.Uint64(b)
	}
}

// take returns the next n bytes, aliasing the input.
func (r *Reader) take(what string, n uint64) []byte {
	if r.err != nil || n > uint64(r.Len()) {
		r.Fail(what, ErrShort)
		return nil
	}
	end := r.off + int(n)
	b := r.buf[r.off:end:end]
	r.off = end
	return b
}
