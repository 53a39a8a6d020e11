package tree

import (
	"io"
	"slices"
)

const (
	maxReadAhead = 64 << 10
	maxSkip      = nodeBytes // the largest gap to read across; beyond it, another read is cheaper
	// maxParked is how many segments a window keeps besides the current one.
	maxParked = 7
	// smallReadAhead takes the place of maxReadAhead when a small leaf is read. It is less because
	// the window then keeps several segments.
	smallReadAhead = 12 << 10
)

// window is a read-ahead buffer for one Version of a file. It holds a segment, which is a range of
// the file's bytes, in memory. While reads follow each other in the file, each fetches more than
// the last.
//
// One segment is not enough for a scan over small leaves. These come from several merges of changes
// into the tree, and each merge has appended its leaves in key order. So the scan goes back and
// forth between a few regions of the file, and moves forward in each. When it leaves a region, the
// window parks that segment: it keeps it, to go on with it when the scan returns.
type window struct {
	segment
	parked []segment // earlier segments, the latest first
}

type segment struct {
	offset int64
	data   []byte
}

func (s *segment) end() int64 { return s.offset + int64(len(s.data)) }

func (s *segment) has(r ref) bool {
	return r.offset >= s.offset && r.offset+int64(r.size) <= s.end()
}

// leadsTo reports whether r begins in s or soon after it.
func (s *segment) leadsTo(r ref) bool { return r.offset >= s.offset && r.offset <= s.end()+maxSkip }

// empty makes the next read go to the file.
func (w *window) empty() { w.data, w.parked = w.data[:0], nil }

// switchTo parks the current segment, and makes another one current. That is a parked segment that
// leads to r, if there is one. Otherwise it is a new segment or, if maxParked are parked already,
// the buffer of the one that was parked longest.
func (w *window) switchTo(r ref) {
	i := slices.IndexFunc(w.parked, func(s segment) bool { return s.leadsTo(r) })
	if i < 0 {
		if len(w.parked) < maxParked {
			w.parked = append(w.parked, segment{})
		}
		i = len(w.parked) - 1
	}
	// Take segment i out, and park the current one at the front.
	next := w.parked[i]
	copy(w.parked[1:], w.parked[:i])
	w.segment, w.parked[0] = next, w.segment
}

// read returns the node at r, without verifying it. The node is valid until the next read.
func (w *window) read(fd io.ReaderAt, r ref) (node, error) {
	size, ahead := int(r.size), maxReadAhead
	// For a small leaf that lies elsewhere, switch to another segment, since the scan will probably
	// come back to this one. Do not park a segment that is empty, or whose buffer a large value has
	// made big.
	if size <= 2*smallLeafBytes {
		ahead = smallReadAhead
		if len(w.data) > 0 && cap(w.data) <= 2*maxReadAhead && !w.leadsTo(r) {
			w.switchTo(r)
		}
	}
	if !w.has(r) {
		// If this read follows the last, read ahead by as much as the segment had, up to the limit.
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
