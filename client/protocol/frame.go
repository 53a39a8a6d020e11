package protocol

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"flotilla/internal/util/byteio"
)

// headerBytes is the length prefix of every frame.
const headerBytes = byteio.FrameHeaderBytes

// ErrFrame says that a frame declares a length of 0 or above MaxFrameBytes.
var ErrFrame = errors.New("frame length out of bounds")

// AppendFrame appends a whole frame; body appends its content.
func AppendFrame(dst []byte, body func(dst []byte) []byte) []byte {
	from := len(dst)
	dst = body(append(dst, 0, 0, 0, 0))
	byteio.SetFrameLength(dst[from:])
	return dst
}

// FrameReader splits a stream into frames. One goroutine uses it.
type FrameReader struct {
	r *bufio.Reader
	// used is the number of buffered bytes that the last body aliases.
	used int
	// reusable is memory for the next frame, from Reuse.
	reusable []byte
}

// NewFrameReader returns a FrameReader of r.
func NewFrameReader(r io.Reader) *FrameReader {
	return &FrameReader{r: bufio.NewReaderSize(r, readBufferBytes)}
}

// Next returns the body of the next frame, valid until the next call. At the end of the stream
// between two frames it returns io.EOF, within one io.ErrUnexpectedEOF, for a length out of bounds
// ErrFrame.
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

// Reuse lets the next frame have the memory of body, which Next has just returned. Call it if more
// large frames follow.
func (f *FrameReader) Reuse(body []byte) {
	// Otherwise body is part of the read buffer.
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
