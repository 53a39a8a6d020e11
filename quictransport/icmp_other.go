//go:build !linux

package quictransport

import (
	"net"
	"net/netip"
)

// hearingICMP returns conn as it is: only Linux tells an unconnected socket which port was closed.
func hearingICMP(conn net.PacketConn, _ func(netip.AddrPort)) net.PacketConn { return conn }
