package udpsock

import (
	"cmp"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Conn is a net.PacketConn with the further methods of *net.UDPConn that QUIC uses. It is safe for
// concurrent use.
//
// Go's poller asks Linux to report when a socket can be written to, which wakes a thread after each
// datagram that is sent. To avoid that, this socket is not in Go's poller. It is in a private epoll
// instance that asks only for input, and Go's poller watches that instance:
//
//	socket -> private epoll instance (epollFile) -> Go's poller
//
// Listen opens an ordinary socket with package net, and takeOver moves it into this arrangement.
type Conn struct {
	local net.Addr
	// family is the socket's address family, AF_INET or AF_INET6.
	family int
	// socket is in blocking mode, which keeps it out of Go's poller. Each system call on it passes
	// MSG_DONTWAIT, so that it does not really block.
	socket descriptor
	// calls is read-locked during each use of socket. Close takes the write lock, to wait for those
	// uses. os.File.Close would not wait for them, because the file is in blocking mode.
	calls sync.RWMutex
	// epollFile is the epoll instance. Reads wait on it, so it holds the read deadline.
	epollFile descriptor

	reader        reader
	zones         zones
	writeDeadline atomic.Pointer[time.Time]
	closed        atomic.Bool
}

// descriptor holds a file descriptor. The number stays valid during a call through raw, even if the
// file is closed meanwhile.
type descriptor struct {
	file *os.File
	raw  syscall.RawConn
}

// newDescriptor takes ownership of fd. os.NewFile adds it to Go's poller only if it is in
// non-blocking mode.
func newDescriptor(fd int, name string) descriptor {
	file := os.NewFile(uintptr(fd), name)
	raw, _ := file.SyscallConn() // it fails only for a nil file
	return descriptor{file, raw}
}

// Listen is like net.ListenPacket, for UDP. It returns a *Conn, or the ordinary socket of package
// net if the system does not let one epoll instance watch another.
func Listen(network, addr string) (net.PacketConn, error) {
	plain, err := net.ListenPacket(network, addr)
	udp, ok := plain.(*net.UDPConn)
	if !ok {
		return plain, err
	}
	c := &Conn{local: udp.LocalAddr()}
	c.reader.try = c.tryRead
	if !c.takeOver(udp) {
		_ = c.Close()
		return plain, nil
	}
	_ = udp.Close() // this takes it out of Go's poller, and the duplicate keeps the port
	return c, nil
}

// takeOver gives c a duplicate of udp's descriptor, and adds it to a new epoll instance. If it
// returns false, udp is unchanged.
func (c *Conn) takeOver(udp *net.UDPConn) (ok bool) {
	raw, err := udp.SyscallConn()
	if err != nil {
		return false
	}

	epoll, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return false
	}

	err = unix.SetNonblock(epoll, true)
	c.epollFile = newDescriptor(epoll, "epoll")
	// Only a file in Go's poller has deadlines, so this tests whether the poller took the instance.
	if err != nil || c.SetReadDeadline(time.Time{}) != nil {
		return false
	}

	_ = raw.Control(func(original uintptr) {
		fd, err := unix.FcntlInt(original, unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return
		}
		c.family, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
		// Register the duplicate for input only, edge-triggered. Then put it into blocking mode, so
		// that newDescriptor does not add it to Go's poller.
		input := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLET}
		ok = err == nil &&
			unix.EpollCtl(epoll, unix.EPOLL_CTL_ADD, fd, &input) == nil &&
			unix.SetNonblock(fd, false) == nil
		c.socket = newDescriptor(fd, "udp")
		c.reader.socket = uintptr(fd)
		c.socket.raw = awaitedConn{c.socket.raw, &c.calls}
	})
	return ok
}

// Close ends the reads and writes that wait, and frees the port.
func (c *Conn) Close() error {
	if c.closed.Swap(true) {
		return c.failure("close", nil, net.ErrClosed)
	}
	err := cmp.Or(c.epollFile.file.Close(), c.socket.file.Close())
	c.calls.Lock() // wait for running calls; the last one closes the descriptor
	defer c.calls.Unlock()
	return c.failure("close", nil, err)
}

// awaitedConn is a RawConn that holds Conn.calls during each call of Control, so that Conn.Close
// waits for the call.
type awaitedConn struct {
	syscall.RawConn
	calls *sync.RWMutex
}

func (a awaitedConn) Control(f func(fd uintptr)) error {
	a.calls.RLock()
	defer a.calls.RUnlock()
	return a.RawConn.Control(f)
}

// LocalAddr returns a *net.UDPAddr.
func (c *Conn) LocalAddr() net.Addr { return c.local }

// SyscallConn gives access to the socket's options. Only its method Control may be used.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return c.socket.raw, nil }

// SetDeadline implements net.PacketConn.
func (c *Conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// SetReadDeadline implements net.PacketConn.
func (c *Conn) SetReadDeadline(t time.Time) error {
	return c.failure("set", nil, c.epollFile.file.SetReadDeadline(t))
}

// SetWriteDeadline implements net.PacketConn.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.writeDeadline.Store(&t)
	return nil
}

// SetReadBuffer sets the size of the receive buffer.
func (c *Conn) SetReadBuffer(bytes int) error { return c.setOption(unix.SO_RCVBUF, bytes) }

// SetWriteBuffer sets the size of the send buffer.
func (c *Conn) SetWriteBuffer(bytes int) error { return c.setOption(unix.SO_SNDBUF, bytes) }

func (c *Conn) setOption(option, value int) error {
	var refused error
	err := c.socket.raw.Control(func(fd uintptr) {
		refused = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, option, value)
	})
	return c.failure("set", nil, cmp.Or(err, os.NewSyscallError("setsockopt", refused)))
}

// failure wraps err, which may be nil, as package net would. QUIC relies on that form to tell
// errors apart.
func (c *Conn) failure(op string, peer net.Addr, err error) error {
	if err == nil {
		return nil
	}
	if c.closed.Load() {
		err = net.ErrClosed
	}
	return &net.OpError{Op: op, Net: "udp", Source: c.local, Addr: peer, Err: err}
}
