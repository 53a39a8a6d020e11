//go:build !unix

package quictransport

import "syscall"

// bufferSizes returns zeros: there is no portable way to ask.
func bufferSizes(syscall.RawConn) (receive, send int) { return 0, 0 }
