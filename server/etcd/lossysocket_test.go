package etcd_test

import (
	"net"
	"sync/atomic"
)

// lossySocket is a socket that loses all packets while dropAll is set, and those that it sends to
// the address losesTo.
type lossySocket struct {
	net.PacketConn
	dropAll atomic.Bool
	losesTo atomic.Pointer[string]
}

func (s *lossySocket) WriteTo(p []byte, to net.Addr) (int, error) {
	if addr := s.losesTo.Load(); s.dropAll.Load() || (addr != nil && *addr == to.String()) {
		return len(p), nil
	}
	return s.PacketConn.WriteTo(p, to)
}

func (s *lossySocket) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		if n, from, err := s.PacketConn.ReadFrom(p); err != nil || !s.dropAll.Load() {
			return n, from, err
		}
	}
}
