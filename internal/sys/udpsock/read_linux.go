package udpsock

import (
	"cmp"
	"net"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"
)

// maxBatch is the greatest number of datagrams that one read returns. It is the number that the
// QUIC library asks for.
const maxBatch = 8

// reader holds the arguments and results of a Conn's current read, so that a read need not
// allocate them.
//
// The socket is not registered with Go's poller, which would cause needless wake-ups. It is in a
// private epoll instance (Conn.epollFile), and the poller watches that instance. The instance gets
// an event when a datagram arrives. A read goes as follows:
//
//  1. ReadBatch points the headers at the caller's buffers.
//  2. tryRead reads with recvmmsg, without blocking.
//  3. If the socket is empty, tryRead takes the instance's event. If there was one, it goes back to
//     step 2.
//  4. Otherwise the goroutine sleeps until the poller wakes it, and goes back to step 2.
type reader struct {
	mu      sync.Mutex
	try     func(epoll uintptr) bool // Conn.tryRead, as a method value that is made only once
	headers [maxBatch]mmsghdr
	buffers [maxBatch]unix.Iovec
	senders [maxBatch]sockaddr

	// socket is the socket's descriptor. It stays valid during tryRead, because Close first closes
	// the epoll instance, which waits for that call.
	socket uintptr
	// wanted and flags are the arguments of recvmmsg: the number of datagrams to read, and its
	// flags. got is the number that it has read.
	wanted, flags, got int
	err                error
	// drained says that the last read left the socket empty. Any datagram that has arrived since
	// has produced an event in the epoll instance, so tryRead can skip recvmmsg if there is
	// no event.
	drained bool
}

// mmsghdr is the C struct with which recvmmsg(2) describes one datagram.
type mmsghdr struct {
	unix.Msghdr
	length uint32
}

// ReadBatch waits for a datagram, and then reads as many as have arrived and fit in ms. It returns
// their number. It fills only the first buffer of each message.
func (c *Conn) ReadBatch(ms []ipv4.Message, flags int) (int, error) {
	r := &c.reader
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wanted = min(len(ms), maxBatch)
	r.flags = flags | unix.MSG_DONTWAIT
	for i := range r.wanted {
		r.headers[i].Msghdr = header(&r.senders[i], &r.buffers[i], ms[i].Buffers[0], ms[i].OOB)
	}
	// Read calls tryRead until it returns true, and waits for the epoll instance in between.
	// tryRead leaves its results in r.got and r.err.
	if err := cmp.Or(c.epollFile.raw.Read(r.try), r.err); err != nil {
		return 0, c.failure("read", nil, err)
	}
	for i := range r.got {
		m, h := &ms[i], &r.headers[i]
		m.N = int(h.length)
		m.NN = int(h.Controllen)
		m.Flags = int(h.Flags)
		m.Addr = c.decode(&r.senders[i])
	}
	return r.got, nil
}

// tryRead reads a batch with recvmmsg and returns true, or returns false if the goroutine must wait
// for Go's poller. It returns false only after it has found the epoll instance without an event. If
// the instance still held an old event, a new datagram might not wake the poller.
func (c *Conn) tryRead(epoll uintptr) bool {
	r := &c.reader
	for {
		if r.drained && !takeEvent(epoll) {
			// The next call comes after the poller has woken the goroutine, so a datagram has
			// arrived by then. Clear drained, so that that call reads immediately.
			r.drained = false
			return false
		}

		n, _, errno := unix.RawSyscall6(
			unix.SYS_RECVMMSG,
			r.socket,
			uintptr(unsafe.Pointer(&r.headers)),
			uintptr(r.wanted),
			uintptr(r.flags),
			0,
			0,
		)
		switch errno {
		case 0:
			r.got = int(n)
			r.err = nil
			r.drained = int(n) < r.wanted
			return true
		case unix.EAGAIN: // the socket is empty, so look for an event
			r.drained = true
		case unix.EINTR: // a signal has interrupted the call, so read again
			r.drained = false
		default:
			r.err = os.NewSyscallError("recvmmsg", errno)
			r.drained = false
			return true
		}
	}
}

// takeEvent removes the epoll instance's event, and reports whether there was one, that is, whether
// the socket may have new datagrams. It does not wait.
func takeEvent(epoll uintptr) bool {
	var event unix.EpollEvent
	n, _, _ := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, epoll, uintptr(unsafe.Pointer(&event)), 1, 0, 0, 0)
	return n != 0
}

// ReadMsgUDP behaves like the method of *net.UDPConn.
func (c *Conn) ReadMsgUDP(b, oob []byte) (n, oobn, flags int, from *net.UDPAddr, err error) {
	ms := []ipv4.Message{{Buffers: [][]byte{b}, OOB: oob}}
	_, err = c.ReadBatch(ms, 0)
	from, _ = ms[0].Addr.(*net.UDPAddr)
	return ms[0].N, ms[0].NN, ms[0].Flags, from, err
}

// ReadFrom implements net.PacketConn.
func (c *Conn) ReadFrom(b []byte) (int, net.Addr, error) {
	ms := []ipv4.Message{{Buffers: [][]byte{b}}}
	_, err := c.ReadBatch(ms, 0)
	return ms[0].N, ms[0].Addr, err
}
