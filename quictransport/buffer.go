package quictransport

import (
	"fmt"
	"syscall"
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
	if smaller := min(receive, send); smaller > 0 && smaller < enoughBuffer {
		t.emit(Event{Kind: EventSmallBuffer, Peer: t.cfg.Self, Addr: t.Addr().String(), Err: fmt.Errorf(
			"the kernel allows %d bytes for receiving and %d for sending, and QUIC wants %d; "+
				"to raise the limit, run sysctl -w net.core.rmem_max=%[3]d net.core.wmem_max=%[3]d",
			receive, send, wantBuffer)})
	}
}
