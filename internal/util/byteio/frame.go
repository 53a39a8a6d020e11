package byteio

import (
	"encoding/binary"
	"io"
)

// FrameHeaderBytes is the size of a frame's prefix. A frame consists of that prefix, which is the
// length of the body as a big-endian number, and the body.
const FrameHeaderBytes = 4

// AppendFrame appends body as one frame.
func AppendFrame(dst, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32(dst, uint32(len(body))), body...)
}

// SetFrameLength fills in the prefix of a frame that was built in place.
func SetFrameLength(frame []byte) {
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-FrameHeaderBytes))
}

// FrameLength decodes the prefix at the start of frame.
func FrameLength(frame []byte) uint32 { return binary.BigEndian.Uint32(frame) }

// ReadFrameBody reads a body of n bytes, reusing the memory of buf. If it needs more memory, it
// allocates step bytes at first, and doubles the buffer each time that it is full. So a prefix that
// claims a huge body which never arrives costs little memory. step must be positive. On failure it
// returns the bytes read so far and the error of io.ReadFull.
//
// The buffers that it outgrows are borrowed, so that a large body is allocated only once.
func ReadFrameBody(r io.Reader, buf []byte, n, step int) ([]byte, error) {
	buf = buf[:0]
	borrowed := false
	for len(buf) < n {
		if len(buf) == cap(buf) {
			buf, borrowed = grow(buf, borrowed, min(n, max(step, 2*len(buf))), n)
		}
		got, err := io.ReadFull(r, buf[len(buf):min(n, cap(buf))])
		buf = buf[:len(buf)+got]
		if err != nil {
			return buf, err
		}
	}
	return buf, nil
}

// grow moves the start of a body of n bytes from buf to a buffer of size bytes. borrowed says
// whether buf is from Borrow, and the second result says so of the new buffer.
func grow(buf []byte, borrowed bool, size, n int) (grown []byte, _ bool) {
	// The last buffer is the caller's to keep. Borrow would round up any size but a power of two.
	borrow := size < n && size&(size-1) == 0
	if borrow {
		grown = Borrow(size)
	} else {
		grown = make([]byte, 0, size)
	}
	grown = append(grown, buf...)
	if borrowed {
		Recycle(buf)
	}
	return grown, borrow
}
