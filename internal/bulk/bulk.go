// Package bulk copies large slices without holding up the process.
//
// Go cannot interrupt a copy. If the garbage collector needs to stop the world meanwhile, every other goroutine stands still until
// the copy ends. For 60 MiB of pages that the kernel has yet to supply, that can outlast an election timeout.
package bulk

import "slices"

// step is copied in well under a millisecond, or in a few if its pages are new.
const step = 256 << 10

// Append is append, in steps between which the goroutine can be stopped.
func Append(dst, src []byte) []byte {
	if len(src) <= step {
		return append(dst, src...)
	}
	if len(src) > cap(dst)-len(dst) {
		dst = Append(make([]byte, 0, len(dst)+len(src)+len(dst)/4), dst)
	}
	for part := range slices.Chunk(src, step) {
		dst = appendStep(dst, part)
	}
	return dst
}

// Clone is bytes.Clone, in such steps.
func Clone(b []byte) []byte { return Append(b[:0:0], b) }

// appendStep is a function of its own, because a goroutine checks at the start of a call whether it is to stop.
//
//go:noinline
func appendStep(dst, part []byte) []byte { return append(dst, part...) }
