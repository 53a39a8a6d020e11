package quictransport

import (
	"bytes"
	"encoding/binary"
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
)

// An anonymous joiner's request is read exactly and within its size limit, and nothing beyond it
// is read.
func FuzzJoinRequest(f *testing.F) {
	f.Add(byteio.AppendFrame(nil, []byte("let me in")))
	f.Add(byteio.AppendFrame(nil, nil))
	f.Add(binary.BigEndian.AppendUint32(nil, maxJoinRequest+1))
	f.Add([]byte{0, 0, 0, 9, 'x'})
	f.Fuzz(func(t *testing.T, b []byte) {
		src := bytes.NewReader(b)
		got, err := readSized(src, maxJoinRequest)
		whole := byteio.AppendFrame(nil, got)
		if err == nil && (len(got) > maxJoinRequest || !bytes.Equal(whole, b[:len(b)-src.Len()])) {
			t.Fatalf("%x was read from %x", got, b)
		}
	})
}

// A member's reply decodes as an answer or a typed refusal, never both, or an error.
func FuzzJoinReply(f *testing.F) {
	no := wire.AppendError(nil, &wire.Error{Code: wire.CodeUnsafe, Detail: "not you"})
	for _, kind := range []byte{joinResponse, joinRefusal, 2} {
		f.Add(byteio.AppendFrame([]byte{kind}, no))
		f.Add(byteio.AppendFrame([]byte{kind}, append(no, 0)))
	}

	f.Add(binary.BigEndian.AppendUint32([]byte{joinResponse}, maxJoinReply+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		src := bytes.NewReader(b)
		got, err := readReply(src)
		var refused *wire.Error
		switch read := b[:len(b)-src.Len()]; {
		case err == nil:
			if !bytes.Equal(byteio.AppendFrame([]byte{joinResponse}, got), read) {
				t.Fatalf("%x was read from %x", got, b)
			}
		case got != nil:
			t.Fatalf("both %x and %v", got, err)
		case errors.As(err, &refused):
			again, err := readReply(bytes.NewReader(byteio.AppendFrame(
				[]byte{joinRefusal}, wire.AppendError(nil, refused),
			)))
			if !cmp.Equal(err, error(refused)) || again != nil || read[0] != joinRefusal {
				t.Fatalf("%v came back as %v", refused, err)
			}
		}
	})
}
