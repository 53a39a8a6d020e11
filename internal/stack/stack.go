// Package stack grows the stack of a new goroutine before it is deep.
//
// The runtime doubles a stack when it is full, and that costs time for each frame that is on it. So once and early is much cheaper
// than twice and from deep inside a request.
package stack

// Grow makes room for 4 KiB more of frames. The stack then has 8 KiB at least.
func Grow() { occupy(0) }

//go:noinline
func occupy(at int) byte {
	var room [4 << 10]byte
	room[at] = 1 // or the compiler would leave it out
	return room[0]
}
