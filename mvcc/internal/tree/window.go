package tree

import (
	"io"
	"slices"
)

const (
	maxReadAhead = 64 << 10
	maxSkip      = nodeBytes // copying more than this costs more than another read
)

// window is a piece of a file in memory, for one Version. While reads follow each other in the file, it grows.
type window struct {
	offset int64
	data   []byte
}

// read returns an unverified node, which is valid until the next read.
func (w *window) read(fd io.ReaderAt, r ref) (node, error) {
	size, end := int(r.size), w.offset+int64(len(w.data))
	if r.offset < w.offset || r.offset+int64(size) > end {
		want := size
		if r.offset >= w.offset && r.offset <= end+maxSkip {
			want += min(len(w.data), maxReadAhead)
		}
		data := slices.Grow(w.data[:0], want)[:want]
		n, err := fd.ReadAt(data, r.offset)
		if w.offset, w.data = r.offset, data[:n]; n < size {
			return nil, err
		}
	}
	return w.data[r.offset-w.offset:][:size], nil
}
