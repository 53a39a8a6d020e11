package stack

import (
	"runtime/debug"
	"testing"
	"unsafe"
)

//go:noinline
func descend(kib int) {
	var padding [1 << 10]byte
	if kib > 1 {
		descend(kib - 1)
	}
	keep(&padding)
}

func TestAGrownStackStaysInPlace(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // a collection would shrink it
	for kib, grow := range map[int]func(){4: Grow8KiB, 10: Grow16KiB} {
		moved := make(chan bool)
		go func() {
			var mark byte
			grow()
			before := uintptr(unsafe.Pointer(&mark))
			descend(kib)
			moved <- uintptr(unsafe.Pointer(&mark)) != before
		}()
		if <-moved {
			t.Errorf("the stack had no room for %d KiB", kib)
		}
	}
}
