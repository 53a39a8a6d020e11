package protocol

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/util/byteio"
)

// Requests and replies travel on a stream as frames. A frame is a length of 4 bytes, followed by a
// body of that length.
//
// headerBytes is the size of that length prefix.
const headerBytes = byteio.FrameHeaderBytes

// ErrFrame says that a frame declares a length of 0 or above MaxFrameBytes.
var ErrFrame = errors.New("frame length out of bounds")

// AppendFrame appends a whole frame to dst. It calls body to append the frame's body, and then
// fills in the length.
func AppendFrame(dst []byte, body func(dst []byte) []byte) []byte {
	from := len(dst)
	dst = body(append(dst, 0, 0, 0, 0))
	byteio.SetFrameLength(dst[from:])
	return dst
}

// FrameReader splits a stream into frames. One goroutine uses it.
type FrameReader struct {
	r *bufio.Reader
	// used is the size of the last frame, if its body still lies in r's buffer. The next call of
	// Next discards those bytes. used is 0 after a large frame, which has memory of its own.
	used int
	// reusable is memory that Reuse has offered for the next large frame, or nil.
	reusable []byte
}

// NewFrameReader returns a FrameReader of r.
func NewFrameReader(r io.Reader) *FrameReader {
	return &FrameReader{r: bufio.NewReaderSize(r, readBufferBytes)}
}

// Next returns the body of the next frame, which is valid until the next call. If the stream ends
// between two frames, the error is io.EOF. If it ends within a frame, the error is
// io.ErrUnexpectedEOF. A length out of bounds gives ErrFrame.
func (f *FrameReader) Next() ([]byte, error) {
	_, _ = f.r.Discard(f.used) // cannot fail: used bytes are buffered
	reusable := f.reusable
	f.used, f.reusable = 0, nil
	header, err := f.r.Peek(headerBytes)
	if err != nil {
		return nil, unexpectedEOF(err, len(header))
	}

	n := byteio.FrameLength(header)
	if n == 0 || n > MaxFrameBytes {
		return nil, fmt.Errorf("frame of %d bytes: %w", n, ErrFrame)
	}
	// A frame that is larger than the read buffer gets memory of its own. A smaller one is returned
	// from the buffer without a copy, and discarded at the next call.
	if int(n)+headerBytes > readBufferBytes {
		_, _ = f.r.Discard(headerBytes)
		body, err := byteio.ReadFrameBody(f.r, reusable, int(n), growBytes)
		if err != nil {
			return nil, unexpectedEOF(err, headerBytes)
		}
		return body, nil
	}

	whole, err := f.r.Peek(headerBytes + int(n))
	if err != nil {
		return nil, unexpectedEOF(err, len(whole))
	}
	f.used = len(whole)
	return whole[headerBytes:], nil
}

// Reuse offers the memory of body, which Next has just returned, for the next frame. That saves an
// allocation if more large frames follow.
func (f *FrameReader) Reuse(body []byte) {
	// If used is not 0, body is part of the read buffer, and cannot be reused.
	if f.used == 0 {
		f.reusable = body
	}
}

// unexpectedEOF turns an end of the stream into an unexpected one when part of a frame has
// been seen.
func unexpectedEOF(err error, seen int) error {
	if errors.Is(err, io.EOF) && seen > 0 {
		return io.ErrUnexpectedEOF
	}
	return err
}
