//go:build !linux

package udpsock

import "net"

// Listen is net.ListenPacket.
func Listen(network, addr string) (net.PacketConn, error) { return net.ListenPacket(network, addr) }
