// Package stack grows the stack of a new goroutine while it is still shallow.
//
// The runtime doubles a stack when it is full, which costs time for each frame on it. Growing once
// at the start is much cheaper than growing twice from deep inside a request.
package stack

// Grow8KiB gives the goroutine a stack of at least 8 KiB. Stack sizes are powers of two, so a frame
// of half that size is enough to force it.
func Grow8KiB() { frame[[4 << 10]byte](false) }

// Grow16KiB gives the goroutine a stack of at least 16 KiB.
func Grow16KiB() { frame[[8 << 10]byte](false) }

// frame is a function whose stack frame has room for a T, so calling it grows a stack that is too
// small. Callers pass false for used. The compiler cannot know that, so it reserves the room, but
// no time is spent on clearing it.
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
