package framing

import (
	"fmt"
	"io"

	"flotilla/internal/util/byteio"
)

// Reader reads frames from one stream. A frame is a length prefix, followed by that many bytes.
// Only one goroutine may use a Reader.
type Reader struct {
	src  io.Reader
	head [LengthBytes]byte
	// keep says that each frame gets memory of its own. Otherwise one buffer serves all.
	keep bool
	buf  []byte
}

// NewReader returns a reader of the frames in src. The stream's preface, which precedes the frames
// and identifies the sender, must have been read already. If keep is set, the caller may keep each
// frame. Otherwise a frame is valid until the next call of Next.
func NewReader(src io.Reader, keep bool) Reader { return Reader{src: src, keep: keep} }

// Next returns the next frame without its length prefix. Errors are ErrBadFrame or the
// stream's own.
func (f *Reader) Next() ([]byte, error) {
	if _, err := io.ReadFull(f.src, f.head[:]); err != nil {
		return nil, err
	}
	n := byteio.FrameLength(f.head[:])
	if n > MaxFrame || n == 0 {
		return nil, fmt.Errorf("frame of %d bytes, want 1 to %d: %w", n, MaxFrame, ErrBadFrame)
	}
	buf, err := byteio.ReadFrameBody(f.src, f.buf, int(n), readStep)
	if err != nil {
		return nil, err
	}
	// Reuse the buffer for the next frame, unless the caller keeps it or it is very large.
	if !f.keep && cap(buf) <= keepBuffer {
		f.buf = buf
	}
	return buf, nil
}
