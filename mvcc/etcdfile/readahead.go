package etcdfile

import (
	"io"
	"slices"
)

// maxSkip is how far a read may lie beyond the previous one, and still count as following it.
const maxSkip = 16 << 10

// readAhead saves system calls while reads follow each other in a file. A read elsewhere gets only
// what it asks for, because the pages of an old database are scattered.
type readAhead struct {
	offset int64
	data   []byte
}

func (a *readAhead) readAt(from io.ReaderAt, b []byte, off int64) (int, error) {
	if len(b) > bufferBytes {
		return from.ReadAt(b, off)
	}
	// If the buffer lacks the bytes, refill it. If the read follows the buffer's content in the
	// file, also read ahead, by twice as much as the buffer had.
	if end := a.offset + int64(len(a.data)); off < a.offset || off+int64(len(b)) > end {
		want := len(b)
		if off >= a.offset && off <= end+maxSkip {
			want = min(want+2*len(a.data), bufferBytes)
		}
		data := slices.Grow(a.data[:0], want)[:want]
		n, err := from.ReadAt(data, off)
		a.offset, a.data = off, data[:n]
		if n < len(b) {
			return copy(b, a.data), err
		}
	}
	return copy(b, a.data[off-a.offset:]), nil
}
