// Package layout describes a msgpack encoding once, for both writing and reading. A Field is bound to a variable:
//
//	node := layout.Array(layout.Number(&n.ID), layout.Text(&n.Addr, 512))
//	b := node.Append(nil)
//	err := node.Parse(b)
//
// Making a Field allocates, so messages and log entries use package wire directly.
package layout

import (
	"math"

	"flotilla/raft/wire"
)

// Field writes and reads one variable. Append never changes the variable. A Field is not safe for concurrent use.
type Field struct {
	Append func(dst []byte) []byte
	Read   func(*wire.Reader)
	absent func() bool // nil unless the field is Optional
	// inner reads an Optional field that is followed by another, and so may have any value.
	inner func(*wire.Reader)
}

// Parse reads all of b.
func (f Field) Parse(b []byte) error {
	r := wire.NewReader(b)
	f.Read(r)
	return r.Done()
}

// bind makes a Field of a pair of functions of package wire.
func bind[T any](p *T, write func([]byte, T) []byte, read func(*wire.Reader) T) Field {
	return Field{
		Append: func(dst []byte) []byte { return write(dst, *p) },
		Read:   func(r *wire.Reader) { *p = read(r) },
	}
}

// UpTo is an integer from 0 to limit.
func UpTo[T ~uint8 | ~uint16 | ~uint64 | ~int64](p *T, limit uint64) Field {
	return Field{
		Append: func(dst []byte) []byte { return wire.AppendUint(dst, uint64(*p)) },
		Read:   func(r *wire.Reader) { *p = T(r.UintMax(limit)) },
	}
}

// Uint is an integer of 64 bits.
func Uint[T ~uint64](p *T) Field { return UpTo(p, math.MaxUint64) }

// Number is an integer up to wire.MaxNumber, such as an id, an index or a term.
func Number[T ~uint64 | ~int64](p *T) Field { return UpTo(p, wire.MaxNumber) }

// Text is a string of up to limit bytes.
func Text(p *string, limit int) Field {
	return bind(p, wire.AppendString, func(r *wire.Reader) string { return r.String(limit) })
}

// Bool is a bool.
func Bool(p *bool) Field { return bind(p, wire.AppendBool, (*wire.Reader).Bool) }

// Bytes is binary. What is read aliases the input.
func Bytes(p *[]byte) Field { return bind(p, wire.AppendBytes, (*wire.Reader).Bytes) }

// Fixed is binary of exactly the length of b. An error calls it what.
func Fixed(what string, b []byte) Field {
	return Field{
		Append: func(dst []byte) []byte { return wire.AppendBytes(dst, b) },
		Read: func(r *wire.Reader) {
			found := r.Bytes()
			if copy(b, found); len(found) != len(b) {
				r.Fail(what, wire.ErrInvalid)
			}
		},
	}
}

// Nodes is a sorted list of nodes.
func Nodes(p *[]wire.NodeID) Field { return bind(p, wire.AppendNodes, wire.ReadNodes) }

// Members is a well-formed membership.
func Members(p *wire.Membership) Field {
	return bind(p, func(dst []byte, m wire.Membership) []byte { return wire.AppendMembership(dst, &m) }, wire.ReadMembership)
}

// Checked is f, but reading fails unless valid holds afterwards. The error calls the field what.
func (f Field) Checked(what string, valid func() bool) Field {
	return Field{Append: f.Append, Read: func(r *wire.Reader) {
		if f.Read(r); !valid() {
			r.Fail(what, wire.ErrInvalid)
		}
	}}
}

// Optional is f at the end of an Array, which leaves it out unless present holds or a later field is there. A value that should
// have been left out is refused.
func (f Field) Optional(what string, present func() bool) Field {
	f.inner = f.Read
	f.Read = f.Checked(what, present).Read
	f.absent = func() bool { return !present() }
	return f
}

// Array is an array of the given fields.
func Array(fields ...Field) Field {
	return Field{
		Append: func(dst []byte) []byte {
			n := len(fields)
			for fields[n-1].absent != nil && fields[n-1].absent() {
				n--
			}
			dst = wire.AppendArray(dst, n)
			for _, f := range fields[:n] {
				dst = f.Append(dst)
			}
			return dst
		},
		Read: func(r *wire.Reader) {
			n := len(fields)
			if fields[n-1].absent == nil {
				r.Array(n)
			} else if n = r.ArrayLen(n); n < len(fields) && fields[n].absent == nil {
				r.Fail("array of fixed length", wire.ErrInvalid)
			}
			for i, f := range fields[:n] {
				if f.inner != nil && i < n-1 {
					f.inner(r)
				} else {
					f.Read(r)
				}
			}
		},
	}
}

// List is an array of up to limit elements. Reading appends them to *p. All pass through one variable, so element is called once.
func List[T any](p *[]T, limit int, element func(*T) Field) Field {
	var current, zero T
	f := element(&current)
	return Field{
		Append: func(dst []byte) []byte {
			dst = wire.AppendArray(dst, len(*p))
			for _, current = range *p {
				dst = f.Append(dst)
			}
			return dst
		},
		Read: func(r *wire.Reader) {
			for n := r.ArrayLen(limit); n > 0 && r.Err() == nil; n-- {
				current = zero
				f.Read(r)
				*p = append(*p, current)
			}
		},
	}
}
