//go:build !linux

package quictransport

import (
	"net"
	"net/netip"
)

// withICMPErrors returns conn as it is: only Linux tells an unconnected socket which port
// was closed.
func withICMPErrors(conn net.PacketConn, _ func(netip.AddrPort)) net.PacketConn { return conn }
