//go:build !linux || race

package tcpsock

import "net"

// Wrap returns c. The race detector needs the ordinary calls, from which it learns that a write
// comes before its read.
func Wrap(c net.Conn) net.Conn { return c }
