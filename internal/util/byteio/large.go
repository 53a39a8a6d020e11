package byteio

import "slices"

// step is how many bytes are copied at a time. That takes well under a millisecond, or a few
// milliseconds if the pages are new.
const step = 256 << 10

// AppendLarge is like append, but copies in steps, between which the garbage collector can stop the
// goroutine.
func AppendLarge(dst, src []byte) []byte {
	if len(src) <= step {
		return append(dst, src...)
	}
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

// appendStep is a function of its own, because a goroutine checks at the start of a call whether it
// is to stop.
//
//go:noinline
func appendStep(dst, part []byte) []byte { return append(dst, part...) }
