package quictransport

import (
	"fmt"
	"syscall"

	"flotilla/internal/sys/udpsock"
)

// checkBuffers emits an event if the system grants a smaller UDP buffer than QUIC asked for. A
// small receive buffer drops packets. A small send buffer delays them: all peers share the socket,
// and the packets to a dead peer on the same LAN stay in that buffer while they wait for ARP.
func (t *Transport) checkBuffers() {
	sock, ok := t.cfg.Conn.(interface {
		SyscallConn() (syscall.RawConn, error)
	})
	if !ok {
		return // a simulated network
	}

	raw, err := sock.SyscallConn()
	if err != nil {
		return
	}

	receive, send := bufferSizes(raw)
	t.receiveBuffer.Store(int64(receive))
	if err := judgeBuffers(receive, send); err != nil {
		t.emit(Event{Kind: EventSmallBuffer, Peer: t.cfg.Self, Addr: t.Addr().String(), Err: err})
	}
}

// judgeBuffers returns an error if a buffer is too small. A size of 0 is unknown. If both are too
// small, the error is about the receive buffer, and its advice mends both.
func judgeBuffers(receive, send int) error {
	const advice = "the kernel allows %d bytes, and QUIC wants %d; " +
		"to raise the limit, run sysctl -w net.core.rmem_max=%[2]d net.core.wmem_max=%[2]d"
	switch {
	case receive > 0 && receive < enoughBuffer:
		return fmt.Errorf(advice, receive, wantBuffer)
	case send > 0 && send < enoughBuffer:
		return fmt.Errorf("%w: %s", udpsock.ErrSmallSendBuffer, fmt.Sprintf(advice, send, wantBuffer))
	}
	return nil
}
