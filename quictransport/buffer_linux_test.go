package quictransport

import (
	"errors"
	"net"
	"testing"
)

func TestBufferIsCountedAsItIsSet(t *testing.T) {
	const size = 32 << 10
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	defer c.Close()
	raw, err := c.SyscallConn()
	must(t, errors.Join(err, c.SetReadBuffer(size)))
	if got := receiveBuffer(raw); got != size {
		t.Errorf("set %d bytes, counted %d", size, got)
	}
}
