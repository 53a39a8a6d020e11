package byteio

import "slices"

// step is how many bytes are copied at a time. That takes well under a millisecond, or a few
// milliseconds if the destination's memory pages are touched for the first time.
const step = 256 << 10

// AppendLarge is like append, but copies in steps. The runtime cannot stop a goroutine in the
// middle of a copy, so one long copy would hold up the garbage collector. It can stop the goroutine
// between two steps.
func AppendLarge(dst, src []byte) []byte {
	if len(src) <= step {
		return append(dst, src...)
	}
	// Grow dst here, because append would copy its old content in one piece.
	if len(src) > cap(dst)-len(dst) {
		dst = AppendLarge(make([]byte, 0, len(dst)+len(src)+len(dst)/4), dst)
	}
	for part := range slices.Chunk(src, step) {
		dst = appendStep(dst, part)
	}
	return dst
}

// CloneLarge is like bytes.Clone, but copies in steps as AppendLarge does.
func CloneLarge(b []byte) []byte { return AppendLarge(b[:0:0], b) }

// appendStep appends one part. It must be a real call, and not be inlined, because a goroutine
// checks at the start of a call whether it is to stop.
//
//go:noinline
func appendStep(dst, part []byte) []byte { return append(dst, part...) }
