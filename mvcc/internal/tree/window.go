package tree

import (
	"io"
	"slices"
)

const (
	// maxReadAhead is the most bytes that a read fetches beyond the node that is wanted.
	maxReadAhead = 64 << 10
	maxSkip      = nodeBytes // the largest gap to read across; beyond it, a new read is cheaper
	// maxParked is how many segments a window keeps besides the current one.
	maxParked = 7
	// smallReadAhead takes the place of maxReadAhead when a small leaf is read. It is smaller
	// because the window then keeps several segments in memory.
	smallReadAhead = 12 << 10
)

// window is a read-ahead buffer for scanning the tree of one Version of a file. It holds a segment,
// which is a range of the file's bytes, in memory. A ref gives the offset and size of one node of
// the tree. While the wanted nodes follow each other in the file, each read fetches more than the
// one before.
//
// One segment is not enough for a scan over small leaves. The file is only appended to, and each
// merge of changes into the tree appends the leaves that it has changed, in key order. So leaves
// with adjacent keys may come from different merges. The scan then goes back and forth between a
// few regions of the file, and moves forward in each. When it leaves a region, the window parks
// that region's segment. That means that it keeps the segment, to go on with it when the scan
// returns.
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

// empty discards the buffered bytes, so that the next read goes to the file.
func (w *window) empty() { w.data, w.parked = w.data[:0], nil }

// switchTo parks the current segment, and makes another one current. That is a parked segment in
// which r begins, or which ends shortly before r, if there is one. Otherwise it is a new segment.
// If maxParked are parked already, the oldest is reused as the new one.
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
	// If the node is a small leaf in another region of the file, park the current segment, since
	// the scan will probably come back to it. Do not park a segment that is empty, or whose buffer
	// has grown large for a large value.
	if size <= 2*smallLeafBytes {
		ahead = smallReadAhead
		if len(w.data) > 0 && cap(w.data) <= 2*maxReadAhead && !w.leadsTo(r) {
			w.switchTo(r)
		}
	}
	if !w.has(r) {
		// If r follows the buffered bytes, read ahead by as many bytes as were buffered, up to
		// the limit.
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
