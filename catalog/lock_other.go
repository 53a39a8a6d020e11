//go:build !linux

package catalog

// holderOf returns 0: this system does not report which process holds a lock.
func holderOf(string) int { return 0 }
