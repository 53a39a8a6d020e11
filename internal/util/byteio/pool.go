package byteio

import (
	"math/bits"
	"sync"
)

// Buffers are pooled in the sizes 1<<minClass to 1<<maxClass. Smaller ones are cheap to allocate,
// and larger ones are too rare to be worth keeping.
const minClass, maxClass = 12, 22

var pools [maxClass + 1]sync.Pool

// Borrow returns an empty buffer with room for size bytes, and for less than twice as many. Its
// spare capacity may hold old bytes. The caller may pass it to Recycle, or just drop it.
func Borrow(size int) []byte {
	if size < 1<<minClass || size > 1<<maxClass {
		return make([]byte, 0, size)
	}
	class := bits.Len(uint(size - 1))
	if b, ok := pools[class].Get().(*[]byte); ok {
		return *b
	}
	return make([]byte, 0, 1<<class)
}

// Recycle takes back a buffer from Borrow. Nothing may refer to its memory afterwards.
func Recycle(b []byte) {
	class := bits.Len(uint(cap(b))) - 1
	if class >= minClass && class <= maxClass && cap(b) == 1<<class {
		pools[class].Put(new(b[:0]))
	}
}
