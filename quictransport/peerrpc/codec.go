package peerrpc

import (
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// Codec is the encoding of a request or a reply. New services get theirs from the function Record.
// Decode gets bytes from a peer, so it must check them. Decode must not change those bytes, but its
// result may point into them.
type Codec[T any] struct {
	Encode func(T) []byte
	Decode func([]byte) (T, error)
}

// Record returns a Codec that encodes a T with c, a codec of package record. head is an optional
// list of fixed numbers, such as a version. Encode writes them before the fields of a struct, and
// Decode refuses a message that does not begin with them.
func Record[T any](c *record.Codec, head ...uint64) Codec[T] {
	return Codec[T]{
		Encode: func(v T) []byte { return c.Marshal(&v, head...) },
		Decode: func(b []byte) (v T, err error) {
			err = c.Unmarshal(b, &v, head...)
			return v, err
		},
	}
}

// Optional returns a Codec that encodes nil as no bytes, and any other value with c. c must never
// encode a value as no bytes, because that would be decoded as nil.
func Optional[T any](c Codec[T]) Codec[*T] {
	return Codec[*T]{
		Encode: func(v *T) []byte {
			if v == nil {
				return nil
			}
			return c.Encode(*v)
		},
		Decode: func(b []byte) (*T, error) {
			if len(b) == 0 {
				return nil, nil
			}
			v, err := c.Decode(b)
			return &v, err
		},
	}
}

// None is a request or a reply without content.
type None = struct{}

var (
	// Empty sends no bytes. It ignores any that it receives, so a later version may add some.
	Empty = Codec[None]{
		Encode: func(None) []byte { return nil },
		Decode: func([]byte) (None, error) { return None{}, nil },
	}
	// Bytes passes bytes on as they are, without a copy.
	Bytes = Codec[[]byte]{
		Encode: func(b []byte) []byte { return b },
		Decode: func(b []byte) ([]byte, error) { return b, nil },
	}
	// GroupID encodes a group's id as one msgpack number.
	GroupID = Codec[wire.GroupID]{
		Encode: func(id wire.GroupID) []byte { return wire.AppendUint(nil, uint64(id)) },
		Decode: func(b []byte) (wire.GroupID, error) {
			r := wire.NewReader(b)
			id := wire.GroupID(r.UintMax(wire.MaxNumber))
			return id, r.Done()
		},
	}
)
