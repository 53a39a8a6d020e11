package record

import (
	"math"
	"reflect"

	"flotilla/raft/wire"
)

// tagKey is the key of the struct tag that both this package and the msgpack library read.
const tagKey = "record"

// kind says how a value is encoded.
type kind uint8

const (
	kindBool kind = iota
	kindNumber
	kindText
	kindBinaryText // a string that is written as binary
	kindBytes
	kindFixedBytes
	kindList
	kindFixedList
	kindNodeSet
	kindStruct
	kindMembership
)

// shape describes how one value in a record is encoded. A record is a Go struct that is written as
// a msgpack array, with one element for each field.
//
// The msgpack library ("the library") does the encoding, but checks too little. So this file
// derives a shape from the value's Go type and struct tags. read.go checks incoming bytes against
// that shape before the library sees them, and write.go uses it to adjust the library's output. The
// tags are:
//
//   - max and cut name a limit in Codec.Limits. A reader refuses a value above the limit. With cut,
//     a writer also truncates the value to fit.
//   - binary marks a list of strings that are written as binary, and names the limit on each.
//   - record:"-" leaves a field out, and record:",optional" allows it to be missing at the end.
//
// Shapes are finite trees, since a record does not contain its own type. That bounds the depth of
// what is read.
type shape struct {
	kind kind
	name string // of the type, for errors
	// limit is the largest number or length, or the exact length of a fixed kind.
	limit uint64
	cut   bool // whether a writer truncates a text or a list to limit

	element     *shape   // of a list
	fields      []*shape // of a struct
	required    int      // how many of the fields come before the first optional one
	skipUnknown bool     // whether unknown fields may follow
}

// shapeOf returns the shape of v, and the pointer to hand to the library. That is v itself, unless
// v is a boundedList, which wraps a list together with a limit on its length. Shapes are cached
// by type.
func (c *Codec) shapeOf(v any) (*shape, any) {
	if bounded, ok := v.(boundedList); ok {
		s, list := c.shapeOf(bounded.list)
		limited := *s
		limited.limit = bounded.limit
		return &limited, list
	}
	t := reflect.TypeOf(v)
	s, known := c.shapes.Load(t)
	if !known {
		s, _ = c.shapes.LoadOrStore(t, c.describe(t, ""))
	}
	return s.(*shape), v
}

// describe returns the shape of a field with type t and a tag.
func (c *Codec) describe(t reflect.Type, tag reflect.StructTag) *shape {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	s := c.describeType(t)
	s.name = t.String()
	// A field has at most one of these two tags. Its value is the name of a limit.
	if name := tag.Get("max") + tag.Get("cut"); name != "" {
		s.limit = c.limit(name)
		s.cut = tag.Get("cut") != ""
	} else if t == reflect.TypeFor[[]wire.NodeID]() {
		// A list of node ids without a limit must be a set, as wire.ReadNodes reads it.
		s.kind = kindNodeSet
	}
	if name := tag.Get("binary"); name != "" {
		s.element.kind = kindBinaryText
		s.element.limit = c.limit(name)
	}
	return s
}

// describeType returns the shape of type t, with the widest limit that the type allows.
func (c *Codec) describeType(t reflect.Type) *shape {
	switch t {
	case reflect.TypeFor[wire.NodeID](), reflect.TypeFor[wire.GroupID](), reflect.TypeFor[wire.Term](),
		reflect.TypeFor[wire.Index]():
		return &shape{kind: kindNumber, limit: wire.MaxNumber}
	case reflect.TypeFor[wire.Membership]():
		return c.addFields(&shape{kind: kindMembership}, t)
	}

	switch t.Kind() {
	case reflect.Bool:
		return &shape{kind: kindBool}
	case reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return &shape{kind: kindNumber, limit: math.MaxUint64 >> (64 - t.Bits())}
	case reflect.Int, reflect.Int64:
		return &shape{kind: kindNumber, limit: math.MaxInt64 >> (64 - t.Bits())}
	case reflect.String:
		return &shape{kind: kindText, limit: math.MaxInt32}
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return &shape{kind: kindBytes, limit: math.MaxInt32}
		}
		return &shape{kind: kindList, limit: math.MaxInt32, element: c.describe(t.Elem(), "")}
	case reflect.Array:
		if t.Elem().Kind() == reflect.Uint8 {
			return &shape{kind: kindFixedBytes, limit: uint64(t.Len())}
		}
		return &shape{
			kind:    kindFixedList,
			limit:   uint64(t.Len()),
			element: c.describe(t.Elem(), ""),
		}
	case reflect.Struct:
		return c.addFields(&shape{kind: kindStruct, skipUnknown: c.SkipUnknown}, t)
	}
	panic("record: " + t.String() + " has no encoding")
}

// addFields adds the fields of the struct t to s, by the rules of the library.
func (c *Codec) addFields(s *shape, t reflect.Type) *shape {
	for f := range t.Fields() {
		switch option := f.Tag.Get(tagKey); {
		case option == "-" || (!f.IsExported() && !f.Anonymous):
			// The field is not encoded.
		case f.Anonymous && f.Type.Kind() == reflect.Struct:
			c.addFields(s, f.Type)
		case option == ",optional":
			s.fields = append(s.fields, c.describe(f.Type, f.Tag))
		case option == "" && s.required == len(s.fields):
			// A required field is allowed only while all fields before it are required too.
			s.fields = append(s.fields, c.describe(f.Type, f.Tag))
			s.required++
		default:
			panic("record: " + t.String() + "." + f.Name + " follows an optional field, or has an unknown option")
		}
	}
	return s
}

// limit returns the limit that a tag names. The names "number" and "any" are predefined.
func (c *Codec) limit(name string) uint64 {
	switch limit, known := c.Limits[name]; {
	case known:
		return limit
	case name == "number":
		return wire.MaxNumber
	case name == "any":
		return math.MaxUint64
	}
	panic("record: no limit is called " + name)
}
