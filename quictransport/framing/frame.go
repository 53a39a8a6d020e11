package framing

import (
	"encoding/binary"
	"errors"
	"fmt"

	"flotilla/epoch"
	"flotilla/internal/util/assert"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
)

// ErrBadFrame means that the peer violated the protocol. Every error of this package wraps it,
// except I/O errors and failures recorded in a wire.Reader.
var ErrBadFrame = errors.New("bad frame")

// A frame is the unit in which one node sends to another. It has up to three parts:
//   - The stamp, which is two epochs. The sender gives the highest one that it has observed, and
//     the one that it has applied. The receiver's epoch fence refuses a frame whose stamp is out of
//     date.
//   - The elements, which are Raft messages, or forwarded requests and their replies.
//   - Optionally a Notice, which is a message between the two nodes that belongs to no group.
//
// A frame is encoded as a length, followed by a MessagePack array of these parts. Its head has a
// fixed layout, so that a frame can be filled first and stamped only when it is written. Each of
// the last three items begins with one byte for its MessagePack type:
//
//	offset  content
//	 0      u32 length of the rest
//	 4      array of 3, or of 4 if the frame has a notice
//	 5      uint64: the observed epoch
//	14      uint64: the applied epoch
//	23      array32: the number of elements
//
// The elements follow, and after them the notice.
const (
	// LengthBytes is the size of a frame's length prefix.
	LengthBytes = byteio.FrameHeaderBytes

	// These are the offsets in the table above. Each is that of an item's type byte, and the value
	// follows it.
	arrayAt    = LengthBytes
	observedAt = arrayAt + 1
	appliedAt  = observedAt + 1 + 8
	countAt    = appliedAt + 1 + 8
	headBytes  = countAt + 1 + 4

	// MessagePack's type codes.
	codeArray3  = 0x93
	codeArray4  = 0x94
	codeUint64  = 0xcf
	codeArray32 = 0xdd
)

// appendHead appends a head with space for the stamp, the count and the length.
func appendHead(dst []byte) []byte {
	var head [headBytes]byte
	head[arrayAt] = codeArray3
	head[observedAt] = codeUint64
	head[appliedAt] = codeUint64
	head[countAt] = codeArray32
	return append(dst, head[:]...)
}

// setCount writes the number of elements into the head of frame.
func setCount(frame []byte, n int) {
	binary.BigEndian.PutUint32(frame[countAt+1:], uint32(n))
}

// seal writes the epochs and the length into a filled frame. It is the last step before the frame
// is written.
func seal(frame []byte, s epoch.Stamp) {
	assert.That(
		len(frame) >= headBytes && len(frame) <= LengthBytes+MaxFrame,
		"frame of %d bytes is about to be written",
		len(frame),
	)
	assert.That(s.Applied <= s.Observed, "stamp with applied %d above observed %d", s.Applied, s.Observed)
	byteio.SetFrameLength(frame)
	binary.BigEndian.PutUint64(frame[observedAt+1:], uint64(s.Observed))
	binary.BigEndian.PutUint64(frame[appliedAt+1:], uint64(s.Applied))
}

// ReadHead reads a frame's stamp, and whether a notice follows the elements. The caller must not
// read on before the epoch fence has admitted the stamp.
func ReadHead(r *wire.Reader) (s epoch.Stamp, withNotice bool, err error) {
	n := r.ArrayLen(4)
	if n < 3 && r.Err() == nil {
		r.Fail("frame", wire.ErrInvalid)
	}
	s = epoch.Stamp{Observed: epoch.Epoch(r.Uint()), Applied: epoch.Epoch(r.Uint())}
	if r.Err() == nil && s.Applied > s.Observed {
		r.Fail("stamp", wire.ErrInvalid)
	}
	if err := r.Err(); err != nil {
		return epoch.Stamp{}, false, fmt.Errorf("frame head: %w: %w", err, ErrBadFrame)
	}
	return s, n == 4, nil
}
