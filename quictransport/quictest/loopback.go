package quictest

import (
	"errors"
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

// Loopback opens a real UDP socket on 127.0.0.1 with a free port. Until t ends, no other call gets
// that port, even in another process. So a node can close the socket, and bind the port again when
// it restarts.
func Loopback(t testing.TB) *net.UDPConn {
	t.Helper()
	var err error
	for range 100 {
		var c *net.UDPConn
		c, err = reserve(t, AnyPort())
		if err == nil {
			return c
		}
	}
	t.Fatalf("open loopback socket: %v", err)
	return nil
}

// reserve binds port for UDP. It first claims the port with a TCP listener, which lasts until t
// ends.
func reserve(t testing.TB, port int) (*net.UDPConn, error) {
	ip := net.IPv4(127, 0, 0, 1)
	claim, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: ip, Port: port})
	if err != nil {
		return nil, err
	}
	socket, err := net.ListenUDP("udp4", &net.UDPAddr{IP: ip, Port: port})
	if err != nil {
		return nil, errors.Join(err, claim.Close())
	}
	t.Cleanup(func() { _ = claim.Close() })
	return socket, nil
}
