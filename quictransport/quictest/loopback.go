package quictest

import (
	"math/rand/v2"
	"net"
	"testing"
)

// Test nodes use ports below the ephemeral range (net.ipv4.ip_local_port_range). Otherwise the
// kernel could give a node's port to another socket while the node restarts.
const (
	FirstPort = 20000
	LastPort  = 32000
)

// AnyPort returns a random port for a node. It may be in use.
func AnyPort() int { return FirstPort + rand.IntN(LastPort-FirstPort) }

// Loopback opens a real UDP socket on 127.0.0.1 with a free port.
func Loopback(t testing.TB) *net.UDPConn {
	t.Helper()
	var err error
	for range 100 {
		var c *net.UDPConn
		c, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: AnyPort()})
		if err == nil {
			return c
		}
	}
	t.Fatalf("open loopback socket: %v", err)
	return nil
}
