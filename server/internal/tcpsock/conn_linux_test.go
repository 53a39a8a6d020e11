package tcpsock

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"time"
)

func pair(t *testing.T) (a, b net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a, err = net.Dial("tcp", l.Addr().String())
	if err == nil {
		b, err = l.Accept()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = a.Close(), b.Close() })
	return Wrap(a), Wrap(b)
}

func TestAWriteGoesOnWhereItsDeadlineStoppedIt(t *testing.T) {
	a, b := pair(t)
	_ = a.(interface{ SetWriteBuffer(int) error }).SetWriteBuffer(128 << 10)
	sent := make([]byte, 8<<20)
	_, _ = rand.Read(sent)
	_ = a.SetWriteDeadline(time.Now().Add(20 * time.Millisecond))
	n, err := a.Write(sent)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("wrote %d bytes that nobody reads: %v", n, err)
	}

	_ = a.SetWriteDeadline(time.Time{})
	go func() {
		_, _ = a.Write(sent[n:])
		_ = a.Close()
	}()
	if got, err := io.ReadAll(b); err != nil || !bytes.Equal(got, sent) {
		t.Errorf("%d bytes arrived, which are not the %d that were sent: %v", len(got), len(sent), err)
	}
}

func TestErrorsAreThoseOfPackageNet(t *testing.T) {
	for want, cause := range map[error]func(own, other net.Conn){
		os.ErrDeadlineExceeded: func(own, _ net.Conn) { _ = own.SetDeadline(time.Now()) },
		net.ErrClosed:          func(own, _ net.Conn) { _ = own.Close() },
		syscall.ECONNRESET:     func(_, other net.Conn) { _ = other.Close() },
	} {
		a, b := pair(t)
		_ = b.(interface{ SetLinger(int) error }).SetLinger(0)
		time.AfterFunc(time.Millisecond, func() { cause(a, b) })
		_, err := a.Read(make([]byte, 1))
		if e, ok := err.(*net.OpError); !ok || e.Op != "read" || !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
		if _, err := a.Write([]byte{1}); err == nil {
			t.Errorf("a write succeeds after %v", want)
		}
	}
}

func TestMessagesAllocateNothing(t *testing.T) {
	a, b := pair(t)
	message := make([]byte, 1)
	n := testing.AllocsPerRun(100, func() {
		_, _ = a.Write(message)
		_, _ = b.Read(message)
	})
	if n != 0 {
		t.Errorf("%.0f allocations", n)
	}
}
