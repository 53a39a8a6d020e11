package quictest

import (
	"net"
	"testing"

	"flotilla/internal/sys/ports"
)

func TestPortOfAStoppedNodeIsNotGivenAway(t *testing.T) {
	socket := Loopback(t)
	addr := socket.LocalAddr().(*net.UDPAddr)
	if err := socket.Close(); err != nil {
		t.Fatal(err)
	}
	if udp, tcp, err := ports.ListenBoth(addr.String()); err == nil {
		_, _ = udp.Close(), tcp.Close()
		t.Fatal("another node could take the port")
	}

	restarted, err := net.ListenUDP("udp4", addr)
	if err != nil {
		t.Fatalf("the node cannot restart: %v", err)
	}
	_ = restarted.Close()
}
