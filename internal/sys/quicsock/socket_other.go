//go:build !linux

package quicsock

import (
	"net"
	"net/netip"
)

// Wrap returns conn as it is. Only Linux tells an unconnected socket which port was closed, and the
// meanings of the errors are those of Linux.
func Wrap(conn net.PacketConn, _ func(netip.AddrPort)) net.PacketConn { return conn }
