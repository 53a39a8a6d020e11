package udpsock

import (
	"net"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// fullPollMillis is how often a write that waits for space in the send buffer looks for Close and
// for its deadline.
const fullPollMillis = 10

// write has the arguments and the result of one sendmsg. Writes do not exclude each other.
type write struct {
	try    func(socket uintptr) // send
	header unix.Msghdr
	buffer unix.Iovec
	to     sockaddr
	errno  unix.Errno
}

var writes = sync.Pool{New: func() any {
	w := new(write)
	w.try = w.send
	return w
}}

// WriteMsgUDP is that of *net.UDPConn. It waits while the send buffer is full.
func (c *Conn) WriteMsgUDP(b, oob []byte, to *net.UDPAddr) (n, oobn int, err error) {
	w := writes.Get().(*write)
	defer writes.Put(w)
	w.header = header(&w.to, &w.buffer, b, oob)
	for err = c.encode(&w.to, to); err == nil; {
		if t := c.writeDeadline.Load(); t != nil && !t.IsZero() && time.Until(*t) <= 0 {
			return 0, 0, c.failure("write", to, os.ErrDeadlineExceeded)
		}
		err = c.socket.raw.Control(w.try)
		switch {
		case err != nil, w.errno == unix.EAGAIN, w.errno == unix.EINTR:
		case w.errno == 0:
			return len(b), len(oob), nil
		default:
			err = os.NewSyscallError("sendmsg", w.errno)
		}
	}
	return 0, 0, c.failure("write", to, err)
}

// send offers the datagram once. If there is no space, it waits a while for some, in a call that
// the runtime knows of.
func (w *write) send(socket uintptr) {
	_, _, w.errno = unix.RawSyscall(unix.SYS_SENDMSG, socket, uintptr(unsafe.Pointer(&w.header)), unix.MSG_DONTWAIT)
	if w.errno == unix.EAGAIN {
		// the next try shows it
		_, _ = unix.Poll([]unix.PollFd{{Fd: int32(socket), Events: unix.POLLOUT}}, fullPollMillis)
	}
}

// WriteTo implements net.PacketConn.
func (c *Conn) WriteTo(b []byte, to net.Addr) (int, error) {
	udp, _ := to.(*net.UDPAddr)
	n, _, err := c.WriteMsgUDP(b, nil, udp)
	return n, err
}
