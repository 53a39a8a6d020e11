package mvccwire

import (
	"encoding/binary"

	"flotilla/internal/format/etcdfield"
)

// Wire types of protobuf.
const (
	typeVarint  = 0
	typeFixed64 = 1
	typeBytes   = 2
	typeFixed32 = 5
)

// Fields walks over the varint and bytes fields of a protobuf message. Set Rest to the message, and
// call Next until it returns false. After each call, Number is the field's number, and Int or Bytes
// its value.
//
// Fields skips the fields of fixed size. It treats protobuf's deprecated wire types for groups as
// malformed.
type Fields struct {
	Rest   []byte // what is not read yet
	Number int
	Int    int64
	Bytes  []byte // part of the message; nil if the field is a varint
	Err    error  // ErrMalformed, if Next stopped before the end
}

// Next moves to the next field, and reports whether there is one.
func (f *Fields) Next() bool {
	for len(f.Rest) > 0 {
		tag := f.varint()
		// A tag is the field's number, followed by three bits for the wire type. The number must
		// not be 0, and the tag must fit in 32 bits.
		if tag>>3 == 0 || tag>>32 != 0 {
			f.fail()
			break
		}

		f.Number, f.Int, f.Bytes = int(tag>>3), 0, nil
		switch tag & 7 {
		case typeVarint:
			f.Int = int64(f.varint())
			return f.Err == nil
		case typeBytes:
			f.Bytes = f.take(f.varint())
			return f.Err == nil
		case typeFixed64:
			f.take(8)
		case typeFixed32:
			f.take(4)
		default:
			f.fail()
		}
	}
	return false
}

func (f *Fields) fail() { f.Rest, f.Err = nil, ErrMalformed }

func (f *Fields) varint() uint64 {
	v, n := binary.Uvarint(f.Rest)
	if n <= 0 {
		f.fail()
		return 0
	}
	f.Rest = f.Rest[n:]
	return v
}

func (f *Fields) take(n uint64) []byte {
	if n > uint64(len(f.Rest)) {
		f.fail()
		return nil
	}
	b := f.Rest[:n:n]
	f.Rest = f.Rest[n:]
	return b
}

// Decode stores each varint field of message in ints, and each bytes field in blobs. The field's
// number is the index. A field whose number is beyond the end of its slice is skipped.
func Decode(message []byte, ints []int64, blobs [][]byte) error {
	f := Fields{Rest: message}
	for f.Next() {
		switch {
		case f.Bytes == nil && f.Number < len(ints):
			ints[f.Number] = f.Int
		case f.Bytes != nil && f.Number < len(blobs):
			blobs[f.Number] = f.Bytes
		}
	}
	return f.Err
}

// AppendInt appends a varint field, unless v is 0.
func AppendInt(b []byte, number int, v int64) []byte {
	if v == 0 {
		return b
	}
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(number)<<3|typeVarint), uint64(v))
}

// AppendBool appends a bool field, unless v is false.
func AppendBool(b []byte, number int, v bool) []byte {
	if !v {
		return b
	}
	return AppendInt(b, number, 1)
}

// AppendLength appends the tag and the length of a bytes field. The caller then appends the n bytes
// of its content.
func AppendLength(b []byte, number, n int) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(number)<<3|typeBytes), uint64(n))
}

// AppendBytes appends a bytes field, even an empty one.
func AppendBytes(b []byte, number int, v []byte) []byte {
	return append(AppendLength(b, number, len(v)), v...)
}

// KeyValue is etcd's message of that name.
type KeyValue struct {
	Key, Value                                  []byte
	CreateRevision, ModRevision, Version, Lease int64
}

// ReadKeyValue decodes a KeyValue. Key and Value point into message.
func ReadKeyValue(message []byte) (KeyValue, error) {
	var ints [etcdfield.KeyValueLease + 1]int64
	var blobs [etcdfield.KeyValueValue + 1][]byte
	err := Decode(message, ints[:], blobs[:])
	return KeyValue{
		Key:            blobs[etcdfield.KeyValueKey],
		Value:          blobs[etcdfield.KeyValueValue],
		CreateRevision: ints[etcdfield.KeyValueCreateRevision],
		ModRevision:    ints[etcdfield.KeyValueModRevision],
		Version:        ints[etcdfield.KeyValueVersion],
		Lease:          ints[etcdfield.KeyValueLease],
	}, err
}

// Append appends the same bytes that etcd stores for kv.
func (kv KeyValue) Append(b []byte) []byte {
	b = AppendBytes(b, etcdfield.KeyValueKey, kv.Key)
	b = AppendInt(b, etcdfield.KeyValueCreateRevision, kv.CreateRevision)
	b = AppendInt(b, etcdfield.KeyValueModRevision, kv.ModRevision)
	b = AppendInt(b, etcdfield.KeyValueVersion, kv.Version)
	if len(kv.Value) > 0 {
		b = AppendBytes(b, etcdfield.KeyValueValue, kv.Value)
	}
	return AppendInt(b, etcdfield.KeyValueLease, kv.Lease)
}
