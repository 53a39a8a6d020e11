//go:build unix

package quictransport

import (
	"runtime"
	"syscall"
)

// bufferSizes returns the sizes of a socket's buffers in bytes, 0 for one that is unknown.
func bufferSizes(raw syscall.RawConn) (receive, send int) {
	return bufferSize(raw, syscall.SO_RCVBUF), bufferSize(raw, syscall.SO_SNDBUF)
}

func bufferSize(raw syscall.RawConn, option int) int {
	size := 0
	err := raw.Control(func(fd uintptr) {
		if n, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, option); err == nil {
			size = n
		}
	})
	if err != nil {
		return 0
	}
	if runtime.GOOS == "linux" {
		return size / 2 // Linux reports twice what was set and what its limits count; see socket(7)
	}
	return size
}
