package quictransport

import (
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
)

func TestBufferIsCountedAsItIsSet(t *testing.T) {
	const size = 32 << 10
	c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	must(t, err)
	defer c.Close()
	raw, err := c.SyscallConn()
	must(t, errors.Join(err, c.SetReadBuffer(size), c.SetWriteBuffer(2*size)))
	if receive, send := bufferSizes(raw); receive != size || send != 2*size {
		t.Errorf("set %d and %d bytes, counted %d and %d", size, 2*size, receive, send)
	}
}

// Packets to a dead peer can fill a small send buffer, however large the receive buffer is.
func TestSmallSendBufferIsReported(t *testing.T) {
	var (
		socket   net.PacketConn
		reported atomic.Pointer[Event]
	)
	n := realNetwork(t).node(1, func(c *Config) {
		socket = c.Conn
		c.Events = func(e Event) { reported.Store(&e) }
	})
	must(t, socket.(interface{ SetWriteBuffer(int) error }).SetWriteBuffer(32<<10))
	n.checkBuffers()

	e := reported.Load()
	if e == nil || e.Kind != EventSmallBuffer || !strings.Contains(e.Err.Error(), "32768 for sending") {
		t.Errorf("reported %+v", e)
	}
}
