// Package byteio counts, frames, pipes, pools and copies bytes.
//
// A frame is a big-endian uint32, then that many bytes. Each protocol checks the length against its
// own limit before it reads the body.
//
// Large slices are copied in steps, because Go cannot interrupt a copy. If the garbage collector
// needs to stop the world meanwhile, every other goroutine stands still until the copy ends. For 60
// MiB of pages that the kernel has yet to supply, that can outlast an election timeout.
package byteio
