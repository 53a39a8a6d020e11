//go:build !linux

package timerslack

// Widen does nothing on this system.
func Widen() {}
