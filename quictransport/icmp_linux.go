package quictransport

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quic-go/quic-go"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"flotilla/internal/sys/udpsock"
	"flotilla/internal/util/syncutil"
)

const (
	// sendTries is how many times WriteMsgUDP tries to send a datagram while the socket keeps
	// failing with the ICMP errors of earlier datagrams.
	sendTries = 4
	// maxUnexplained is how many reads in a row may fail although the socket's error queue has no
	// ICMP report that explains it. A few such failures are normal, because a writer may take the
	// report off the queue first.
	maxUnexplained = 1000
	// maxReportsPerDrain is the most reports that one call of drainErrorQueue takes, so that a
	// flood of ICMP errors cannot block a reader or writer.
	maxReportsPerDrain = 64
)

// icmpSocket is a UDP socket that notices when a datagram has met a closed port. That shows that a
// peer's process has died, long before a timeout would.
//
// The peer's kernel answers such a datagram with an ICMP error. With the socket option IP_RECVERR,
// Linux puts a report of each ICMP error into the socket's error queue. The report has the error
// and the datagram's destination.
//
// The option has a price: each ICMP error, about whichever address, also makes the socket's next
// read or write fail. QUIC would then close the transport, or a connection to a healthy peer. So
// when a read or write fails with such an error, icmpSocket takes the reports off the queue and
// tries again.
//
// The same error codes can also mean that the call itself has failed. To tell the two apart,
// icmpSocket counts the reports. If a call keeps failing and the count does not rise, no ICMP error
// is the cause, and the error is returned to QUIC.
type icmpSocket struct {
	udpSocket
	raw     syscall.RawConn
	batches batchReader
	// closed is called with each address that is reported to have no listener.
	closed func(netip.AddrPort)

	// mu is held while the error queue is emptied, so that every report has been counted when
	// drainErrorQueue returns.
	mu      sync.Mutex
	reports atomic.Uint64 // ICMP errors so far
}

// udpSocket has the methods of *net.UDPConn that QUIC uses.
type udpSocket interface {
	quic.OOBCapablePacketConn
	SetWriteBuffer(bytes int) error
}

// batchReader reads several datagrams in one call. Despite the type ipv4.Message, it works for
// IPv6 too.
type batchReader interface {
	ReadBatch(ms []ipv4.Message, flags int) (int, error)
}

// withICMPErrors returns the socket for QUIC to use in place of conn. The socket calls closed,
// which must not block, with each address for which an ICMP error reports a closed port. If conn is
// not a real UDP socket, or refuses the option, conn itself is returned.
func withICMPErrors(conn net.PacketConn, closed func(netip.AddrPort)) net.PacketConn {
	var udp udpSocket
	var batches batchReader
	switch c := conn.(type) {
	case *net.UDPConn:
		udp, batches = c, ipv4.NewPacketConn(c)
	case *udpsock.Conn:
		udp, batches = c, c
	default:
		return conn
	}

	raw, err := udp.SyscallConn()
	if err != nil {
		return conn
	}

	var v4, v6 error
	err = raw.Control(func(fd uintptr) { // a dual-stack socket needs both options
		v4 = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVERR, 1)
		v6 = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVERR, 1)
	})
	// Give up only if both options have failed, since a socket for only IPv4 or only IPv6 may
	// refuse the other one.
	if err != nil || (v4 != nil && v6 != nil) {
		return conn
	}
	return &icmpSocket{udpSocket: udp, raw: raw, batches: batches, closed: closed}
}

// ReadBatch reads datagrams for QUIC. It tries again after a failure that an ICMP error may
// have caused.
func (s *icmpSocket) ReadBatch(ms []ipv4.Message, flags int) (int, error) {
	// unexplained counts the consecutive failed reads for which no ICMP report was found.
	unexplained := 0
	for {
		before := s.reports.Load()
		n, err := s.batches.ReadBatch(ms, flags)
		switch {
		case err == nil:
			return n, nil
		case mayBeICMP(err):
			s.drainErrorQueue()
			if s.reports.Load() != before {
				unexplained = 0
				continue
			}
			unexplained++
			if unexplained > maxUnexplained {
				return n, err // the read itself fails, for example by a security policy
			}
		case strings.HasSuffix(err.Error(), "not pollable"):
			// If a report comes while the send buffer is full, Go's poller refuses reads until the
			// socket's next event. Wait a moment and try again. Go does not export that error, so
			// it is recognized by its text.
			s.drainErrorQueue()
			_ = syncutil.Sleep(context.Background(), time.Millisecond)
		default:
			return n, err
		}
	}
}

// WriteMsgUDP sends a datagram for QUIC. It returns only the errors that a socket without
// IP_RECVERR would return.
func (s *icmpSocket) WriteMsgUDP(b, oob []byte, to *net.UDPAddr) (n, oobn int, err error) {
	before := s.reports.Load()
	for range sendTries {
		n, oobn, err = s.udpSocket.WriteMsgUDP(b, oob, to)
		switch {
		case err == nil:
			return n, oobn, nil
		case errors.Is(err, unix.ENOBUFS):
			// the device has dropped it, which counts as ordinary packet loss
			return len(b), len(oob), nil
		case !mayBeICMP(err):
			return n, oobn, err
		}
		s.drainErrorQueue()
	}
	// Every try has failed. If ICMP errors about other datagrams were the cause, report this one as
	// sent. That is the case if reports have arrived, or if the error is ECONNREFUSED, which only
	// an ICMP error produces. QUIC then treats the datagram as lost, and sends its content again.
	if s.reports.Load() != before || errors.Is(err, unix.ECONNREFUSED) {
		return len(b), len(oob), nil
	}
	return n, oobn, err // the write itself fails, for example because the datagram is too large
}

// mayBeICMP reports whether err is one of those into which Linux translates ICMP and ICMPv6 errors.
func mayBeICMP(err error) bool {
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case unix.ECONNREFUSED, unix.EHOSTUNREACH, unix.ENETUNREACH, unix.EHOSTDOWN, unix.ENONET,
		unix.ENOPROTOOPT, unix.EPROTO,
		unix.EMSGSIZE, unix.EOPNOTSUPP, unix.EACCES:
		return true
	}
	return false
}

// drainErrorQueue takes the reports off the error queue, counts them, and calls s.closed for those
// of a closed port. Reports that stayed would take space from incoming datagrams, because both
// share the receive buffer.
func (s *icmpSocket) drainErrorQueue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.raw.Control(func(fd uintptr) { // if the socket is closed, the caller's next try fails
		// A report quotes the datagram that caused it, which is not needed here. The error is in
		// the control messages (oob), and the datagram's destination is returned as the address.
		var quoted [1]byte
		var oob [512]byte
		for range maxReportsPerDrain {
			_, n, _, to, err := unix.Recvmsg(int(fd), quoted[:], oob[:], unix.MSG_ERRQUEUE|unix.MSG_DONTWAIT)
			if err != nil {
				return
			}
			errno, ok := icmpError(oob[:n])
			if ok {
				s.reports.Add(1)
			}
			if errno == unix.ECONNREFUSED {
				s.closed(addrPortOf(to))
			}
		}
	})
}

// icmpError returns the error in the control messages of a report, if it came by ICMP.
func icmpError(oob []byte) (syscall.Errno, bool) {
	msgs, _ := unix.ParseSocketControlMessage(oob)
	for _, m := range msgs {
		h := m.Header
		extended := (h.Level == unix.IPPROTO_IP && h.Type == unix.IP_RECVERR) ||
			(h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_RECVERR)
		// struct sock_extended_err begins with four bytes of errno and one of origin.
		if !extended || len(m.Data) <= 4 {
			continue
		}
		origin := m.Data[4]
		if origin == unix.SO_EE_ORIGIN_ICMP || origin == unix.SO_EE_ORIGIN_ICMP6 {
			return syscall.Errno(binary.NativeEndian.Uint32(m.Data)), true
		}
	}
	return 0, false
}

func addrPortOf(addr unix.Sockaddr) netip.AddrPort {
	switch a := addr.(type) {
	case *unix.SockaddrInet4:
		return netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
	case *unix.SockaddrInet6:
		return netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port))
	}
	return netip.AddrPort{}
}
