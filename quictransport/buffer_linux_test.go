package quictransport

import (
	"errors"
	"net"
	"testing"
)

func TestBufferIsCountedAsItIsSet(t *testing.T) {
	const size = 32 << 10
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	raw, err := c.SyscallConn()
	if err := errors.Join(err, c.SetReadBuffer(size)); err != nil {
		t.Fatal(err)
	}
	if got := receiveBuffer(raw); got != size {
		t.Errorf("set %d bytes, counted %d", size, got)
	}
}
