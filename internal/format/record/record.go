// Package record writes and reads Go structs as msgpack arrays, with
// github.com/vmihailenco/msgpack/v5 ("the library"). It uses reflection, and is meant for data that
// is not on a hot path. Raft's messages, entries and log use package wire directly
// (DESIGN.md#dependencies).
//
//	var codec = record.Codec{Limits: record.Limits{"text": 512, "tags": 16}}
//
//	type node struct {
//		ID   wire.NodeID
//		Addr string   `max:"text"`
//		Tags []string `max:"tags" record:",optional"`
//	}
//
//	b := codec.Marshal(&node{ID: 1, Addr: "a:1"}) // [1, "a:1"]
//	err := codec.Unmarshal(b, new(node))
//
// The library alone is not safe enough. It allocates for any count that the input declares,
// truncates a number that its field cannot hold, and cannot read an array that has grown by a
// field. So this package adds two "walks", each of which goes through the encoded bytes field by
// field. Before the library decodes any input, one walk checks it against the struct (read.go).
// After the library has encoded a value, the other walk rewrites the output into the form that all
// versions of flotilla read (write.go).
//
// The exported fields of a struct are the elements of its array, in order. So reordering them
// changes the format. The fields of an embedded struct count as fields of the outer struct. A
// pointer is encoded as the value that it points to, and must not be nil. These tags apply:
//
//	max:"name"          a reader refuses a number, a text or a list above Limits[name]
//	cut:"name"          the same, and a writer cuts the text or list short to fit
//	binary:"name"       a list of strings that are written as binary, each of 1 to
//	                    Limits[name] bytes
//	record:"-"          the field is not part of the record
//	record:",optional"  the field is left out if it and all later ones are zero, which is
//	                    how a record grows
//
// A reader also applies these rules:
//   - Without a limit, a text or a list is bounded by the length of the input, and a number by
//     its type.
//   - Ids, terms and indexes must not exceed wire.MaxNumber. The tag max:"number" sets that limit
//     for any other field.
//   - A negative number is written as its 64 bits, and is accepted only with max:"any".
//   - A wire.Membership must be well formed, and a []wire.NodeID without a limit must be a set that
//     wire.ReadNodes accepts.
//   - An array with more elements than the struct has fields is refused, unless Codec.SkipUnknown
//     is set. So a writer must send a new field only to readers that know it.
package record

import (
	"bytes"
	"fmt"
	"sync"

	"github.com/vmihailenco/msgpack/v5"

	"flotilla/raft/wire"
)

// Limits maps the names in the tags max, cut and binary to their limits.
type Limits map[string]uint64

// Codec writes and reads the records of one package. The zero value works for types whose tags need
// no Limits. It is safe for concurrent use.
//
// In every method, v is a pointer or the result of AtMost. The method panics if the type cannot be
// a record, or if a tag has a name that is not in Limits. Before a read, the variable that v points
// to must be zero. The result never points into the input, and an empty list is read as nil.
type Codec struct {
	Limits Limits
	// SkipUnknown makes a reader skip the elements that follow the last field of a struct. A value
	// then has many encodings, so this is not for records that are stored, replicated or hashed.
	SkipUnknown bool

	// shapes caches a *shape for each reflect.Type. A shape describes how the type is encoded, and
	// guides both walks.
	shapes sync.Map
}

// AtMost wraps a list for the methods of Codec, and limits it to limit elements. It is for a list
// that is not a field of a struct, and so cannot have a tag.
func AtMost[T any](limit uint64, list *[]T) any { return boundedList{list, limit} }

type boundedList struct {
	list  any
	limit uint64
}

// Marshal returns the encoding of v. head are optional numbers, such as a version and a kind. They
// become the first elements of a struct's array, before its fields.
func (c *Codec) Marshal(v any, head ...uint64) []byte { return c.Append(nil, v, head...) }

// Append appends what Marshal returns.
func (c *Codec) Append(dst []byte, v any, head ...uint64) []byte {
	s, v := c.shapeOf(v)
	e := encode(v)
	defer e.release()
	if len(head) > 0 {
		dst, _ = e.writeStruct(dst, s, head)
	} else {
		dst, _ = e.write(dst, s)
	}
	return dst
}

// AppendFields appends all fields of the struct v, as elements of an array that the caller
// has begun.
func (c *Codec) AppendFields(dst []byte, v any) []byte {
	s, v := c.shapeOf(v)
	e := encode(v)
	defer e.release()
	// e holds the library's encoding of v. Skip its array header, and copy only the fields.
	e.arrayLen()
	for _, f := range s.fields {
		dst, _ = e.write(dst, f)
	}
	return dst
}

// Unmarshal decodes all of b into v. It refuses a struct whose array does not begin with the
// numbers in head. An error is a *wire.DecodeError.
func (c *Codec) Unmarshal(b []byte, v any, head ...uint64) error {
	r := wire.NewReader(b)
	if len(head) == 0 {
		c.Read(r, v)
		return r.Done()
	}
	s, _ := c.shapeOf(v)
	n := s.countFields(r, len(head))
	for _, want := range head {
		if r.Uint() != want {
			r.Fail("head of "+s.name, wire.ErrInvalid)
		}
	}
	c.ReadFields(r, v, n)
	return r.Done()
}

// Read reads the next value of r into v. If it fails, r has the error and v is unchanged.
func (c *Codec) Read(r *wire.Reader, v any) {
	s, v := c.shapeOf(v)
	checked := buffers.Get().(*[]byte)
	*checked, _ = s.check((*checked)[:0], r)
	decode(r, checked, v)
}

// ReadFields is Read for the next n elements of an array that the caller has begun. They are the
// fields of the struct v.
func (c *Codec) ReadFields(r *wire.Reader, v any, n int) {
	s, v := c.shapeOf(v)
	checked := buffers.Get().(*[]byte)
	*checked, _ = s.checkFields((*checked)[:0], r, n)
	decode(r, checked, v)
}

// buffers holds the *[]byte that pass between the library and the walks. They are reused because
// they can be large: the status of 10,000 groups takes half a megabyte.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// decode has the library fill v from checked, the bytes that have passed the reader's walk. It does
// nothing to v if r has failed. It returns checked to the pool.
func decode(r *wire.Reader, checked *[]byte, v any) {
	defer buffers.Put(checked)
	if r.Err() != nil {
		return
	}
	d := msgpack.GetDecoder()
	defer msgpack.PutDecoder(d)
	d.Reset(bytes.NewReader(*checked))
	d.SetCustomStructTag(tagKey)
	must(d.Decode(v))
}

// must panics if the library has returned an error. Such an error is a bug in this package and
// cannot be caused by bad input, because all input is checked before the library sees it.
func must(err error) {
	if err != nil {
		panic(fmt.Errorf("record: the library and the walk disagree on a type: %w", err))
	}
}
