package quictest

import (
	"net"
	"testing"

	"flotilla/internal/sys/ports"
)

// Test nodes use ports below the ephemeral range (net.ipv4.ip_local_port_range). Otherwise the
// kernel could give a node's port to another socket while the node restarts.
const (
	FirstPort = 20000
	LastPort  = 32000
)

// Loopback opens a real UDP socket on 127.0.0.1 with a free port. Until t ends, a TCP listener
// keeps other calls from getting that port, even in another process. So a node can close the
// socket, and bind the port again when it restarts.
func Loopback(t testing.TB) *net.UDPConn {
	t.Helper()
	socket, claim, err := ports.ListenFree(FirstPort, LastPort)
	if err != nil {
		t.Fatalf("open loopback socket: %v", err)
	}
	t.Cleanup(func() { _ = claim.Close() })
	return socket.(*net.UDPConn)
}
