package tree

import (
	"io"
	"slices"
)

const (
	maxReadAhead = 64 << 10
	maxSkip      = nodeBytes // copying more than this costs more than another read
	// maxParked is how many more segments a window keeps. The small leaves of a table come from
	// several merges, each of which has written its own in order. So a scan goes back and forth
	// between a few regions of the file, and moves forward in each.
	maxParked = 7
	// smallReadAhead is maxReadAhead after a small leaf. It is less because there are several
	// segments then.
	smallReadAhead = 12 << 10
)

// window is a segment of a file in memory, for one Version. While reads follow each other in the
// file, it grows.
type window struct {
	segment
	parked []segment // earlier ones, the latest first
}

type segment struct {
	offset int64
	data   []byte
}

func (p *segment) end() int64 { return p.offset + int64(len(p.data)) }

func (p *segment) has(r ref) bool {
	return r.offset >= p.offset && r.offset+int64(r.size) <= p.end()
}

// leadsTo reports whether r begins in p or soon after it.
func (p *segment) leadsTo(r ref) bool { return r.offset >= p.offset && r.offset <= p.end()+maxSkip }

// empty makes the next read go to the file.
func (w *window) empty() { w.data, w.parked = w.data[:0], nil }

// switchTo parks the current segment, and takes one that leads to r, or else the one that has
// waited longest.
func (w *window) switchTo(r ref) {
	i := slices.IndexFunc(w.parked, func(p segment) bool { return p.leadsTo(r) })
	if i < 0 {
		if len(w.parked) < maxParked {
			w.parked = append(w.parked, segment{})
		}
		i = len(w.parked) - 1
	}
	next := w.parked[i]
	copy(w.parked[1:], w.parked[:i])
	w.segment, w.parked[0] = next, w.segment
}

// read returns an unverified node, which is valid until the next read.
func (w *window) read(fd io.ReaderAt, r ref) (node, error) {
	size, ahead := int(r.size), maxReadAhead
	if size <= 2*smallLeafBytes {
		ahead = smallReadAhead
		if len(w.data) > 0 && cap(w.data) <= 2*maxReadAhead && !w.leadsTo(r) {
			w.switchTo(r)
		}
	}
	if !w.has(r) {
		want := size
		if w.leadsTo(r) {
			want += min(len(w.data), ahead)
		}
		data := slices.Grow(w.data[:0], want)[:want]
		n, err := fd.ReadAt(data, r.offset)
		w.offset, w.data = r.offset, data[:n]
		if n < size {
			return nil, err
		}
	}
	return w.data[r.offset-w.offset:][:size], nil
}
