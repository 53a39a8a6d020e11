package quictest

import (
	"net"
	"testing"
)

func TestPortOfAStoppedNodeIsNotGivenAway(t *testing.T) {
	socket := Loopback(t)
	addr := socket.LocalAddr().(*net.UDPAddr)
	if err := socket.Close(); err != nil {
		t.Fatal(err)
	}
	if other, err := reserve(t, addr.Port); err == nil {
		_ = other.Close()
		t.Fatal("another node has got the port")
	}

	restarted, err := net.ListenUDP("udp4", addr)
	if err != nil {
		t.Fatalf("the node cannot restart: %v", err)
	}
	_ = restarted.Close()
}
