// Package stack grows the stack of a new goroutine while it is still shallow.
//
// The runtime doubles a stack when it is full, which costs time for each frame on it. Growing once
// at the start is much cheaper than growing twice from deep inside a request.
package stack

// Grow8KiB gives the goroutine a stack of that size at least. Stack sizes are powers of two, so a
// frame of half that size is enough to force it.
func Grow8KiB() { frame[[4 << 10]byte](false) }

// Grow16KiB gives the goroutine a stack of that size at least.
func Grow16KiB() { frame[[8 << 10]byte](false) }

// frame has space for a T. The compiler cannot know that it is never used, and unused it takes no
// time to clear.
//
//go:noinline
func frame[T any](used bool) {
	if used {
		var padding T
		keep(&padding)
	}
}

//go:noinline
func keep[T any](*T) {}
