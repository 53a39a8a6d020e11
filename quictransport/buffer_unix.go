//go:build unix

package quictransport

import (
	"runtime"
	"syscall"
)

// receiveBuffer returns the size of a socket's receive buffer in bytes, 0 when it is unknown.
func receiveBuffer(raw syscall.RawConn) int {
	size := 0
	err := raw.Control(func(fd uintptr) {
		if n, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF); err == nil {
			size = n
		}
	})
	if err != nil {
		return 0
	}
	if runtime.GOOS == "linux" {
		return size / 2 // Linux reports twice what was set and what rmem_max counts; see socket(7)
	}
	return size
}
