//go:build !race

package tcpsock

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"unsafe"
)

// maxCall bounds the bytes of one system call. The garbage collector cannot stop a goroutine during
// a raw system call, so the call must be short.
const maxCall = 64 << 10

// conn is a TCPConn whose Read and Write make raw system calls, which is faster.
//
// Package net tells Go's scheduler of each system call, as if it might block. The scheduler may
// then hand the processor over to another thread, which takes time. But these sockets never block:
// if one is not ready, the call fails with EAGAIN. So conn makes the calls without telling the
// scheduler. After EAGAIN it waits in Go's network poller, as package net does, and tries again.
//
// This file is left out under the race detector, which learns from the ordinary calls that a write
// comes before the read of the same bytes.
type conn struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out transfer
}

// transfer is the state of the Read or Write in progress. A conn has one for each direction, so
// that these calls allocate nothing. rest is the part of the buffer that is still to be
// transferred.
type transfer struct {
	mu    sync.Mutex
	rest  []byte
	errno syscall.Errno
	// try makes the system calls, and returns false if the socket is not ready. It is the method
	// readSome or writeAll. Wrap sets it once, because making a method value allocates.
	try func(fd uintptr) (done bool)
}

// Wrap returns a connection to use in place of c. Anything but a *net.TCPConn is returned as it is.
func Wrap(c net.Conn) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	w := &conn{TCPConn: tcp, raw: raw}
	w.in.try, w.out.try = w.in.readSome, w.out.writeAll
	return w
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.run("read", &c.in, c.raw.Read, p)
	if n == 0 && len(p) > 0 && err == nil {
		return 0, io.EOF
	}
	return n, err
}

func (c *conn) Write(p []byte) (int, error) { return c.run("write", &c.out, c.raw.Write, p) }

// run transfers p. poll is the Read or Write of the syscall.RawConn: it calls t.try, and waits for
// the socket and calls it again for as long as t.try returns false. run returns the same errors as
// package net, because net/http inspects them.
func (c *conn) run(op string, t *transfer, poll func(func(uintptr) bool) error, p []byte) (n int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rest, t.errno = p, 0
	err = poll(t.try)
	n, t.rest = len(p)-len(t.rest), nil
	// An error of the poller, such as a timeout, is an OpError already. Only its Op must be
	// changed, to "read" or "write". An errno of the system call is wrapped as package net would
	// do it.
	if failed, ok := err.(*net.OpError); ok {
		failed.Op = op
	} else if t.errno != 0 {
		err = &net.OpError{
			Op:     op,
			Net:    "tcp",
			Source: c.LocalAddr(),
			Addr:   c.RemoteAddr(),
			Err:    os.NewSyscallError(op, t.errno),
		}
	}
	return n, err
}

// readSome reads once into t.rest. It returns false if the socket has nothing to read yet.
func (t *transfer) readSome(fd uintptr) bool {
	t.call(syscall.SYS_READ, fd)
	return t.errno != syscall.EAGAIN
}

// writeAll writes until t.rest is empty or a call fails. It returns false if the socket is full.
func (t *transfer) writeAll(fd uintptr) bool {
	t.errno = 0 // an earlier try may have left EAGAIN
	for t.errno == 0 && len(t.rest) > 0 {
		t.call(syscall.SYS_WRITE, fd)
	}
	return t.errno != syscall.EAGAIN
}

// call makes one system call on t.rest. number is SYS_READ or SYS_WRITE. The call is repeated if a
// signal interrupts it. Afterwards t.rest has lost the transferred bytes, or t.errno has the error.
func (t *transfer) call(number, fd uintptr) {
	var n uintptr
	for {
		n, _, t.errno = syscall.RawSyscall(
			number,
			fd,
			uintptr(unsafe.Pointer(unsafe.SliceData(t.rest))),
			uintptr(min(len(t.rest), maxCall)),
		)
		if t.errno != syscall.EINTR {
			break
		}
	}
	if t.errno == 0 {
		t.rest = t.rest[n:]
	}
}
