package quictransport

import (
	"errors"
	"net"
	"strings"
	"testing"

	"flotilla/internal/sys/udpsock"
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
	const small = 32 << 10
	for receive, isAboutSending := range map[int]bool{enoughBuffer: true, small: false} {
		err := judgeBuffers(receive, small)
		if err == nil || !strings.Contains(err.Error(), "allows 32768 bytes") ||
			errors.Is(err, udpsock.ErrSmallSendBuffer) != isAboutSending {
			t.Errorf("with a receive buffer of %d bytes: %v", receive, err)
		}
	}
}
