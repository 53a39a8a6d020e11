//go:build !linux

package runtimeutil

import "golang.org/x/sys/unix"

// physicalMemory returns the bytes of the machine's memory, or 0.
func physicalMemory() int64 {
	for _, name := range [...]string{"hw.memsize", "hw.physmem"} { // macOS, FreeBSD
		if bytes, err := unix.SysctlUint64(name); err == nil {
			return int64(bytes)
		}
	}
	return 0
}
