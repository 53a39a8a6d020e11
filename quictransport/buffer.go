package quictransport

import (
	"fmt"
	"syscall"
)

// checkBuffers emits an event if the system grants a smaller UDP buffer than QUIC asked for.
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

	granted := receiveBuffer(raw)
	t.receiveBuffer.Store(int64(granted))
	if granted > 0 && granted < enoughBuffer {
		t.emit(Event{Kind: EventSmallBuffer, Peer: t.cfg.Self, Addr: t.Addr().String(), Err: fmt.Errorf(
			"the kernel allows %d bytes, and QUIC wants %d; to raise the limit, run sysctl -w net.core.rmem_max=%d net.core.wmem_max=%d",
			granted, wantBuffer, wantBuffer, wantBuffer)})
	}
}
