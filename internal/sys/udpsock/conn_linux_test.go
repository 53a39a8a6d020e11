package udpsock

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"flotilla/internal/testutil/testenv"
)

func listen(t *testing.T, addr string) *Conn {
	t.Helper()
	c, err := Listen("udp", addr)
	testenv.Require(t, err == nil || addr[0] != '[', "IPv6: %v", err)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	return c.(*Conn)
}

// Bursts of each length go back and forth. A wake-up that is lost stops them.
func TestEcho(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		t.Run(addr, func(t *testing.T) {
			near, far := listen(t, addr), listen(t, addr)
			var echo sync.WaitGroup
			defer echo.Wait()
			defer far.Close()

			echo.Go(func() {
				ms := make([]ipv4.Message, maxBatch+1)
				for i := range ms {
					ms[i].Buffers = [][]byte{make([]byte, 16)}
				}
				n, err := 0, error(nil)
				for ; err == nil; n, err = far.ReadBatch(ms, 0) {
					for _, m := range ms[:n] {
						_, _ = far.WriteTo(m.Buffers[0][:m.N], m.Addr)
					}
				}
				if !errors.Is(err, net.ErrClosed) {
					t.Errorf("the reader ended with %v", err)
				}
			})
			for round := range 200 {
				burst, text, got := 1+round%(2*maxBatch+1), strconv.Itoa(round), make([]byte, 16)
				for range burst {
					if _, err := near.WriteTo([]byte(text), far.LocalAddr()); err != nil {
						t.Fatal(err)
					}
				}
				for range burst {
					n, from, err := near.ReadFrom(got)
					if err != nil || string(got[:n]) != text || from.String() != far.LocalAddr().String() {
						t.Fatalf("round %d: %q from %v, %v", round, got[:n], from, err)
					}
				}
			}
		})
	}
}

func TestErrorsAreThoseOfPackageNet(t *testing.T) {
	c := listen(t, "127.0.0.1:0")
	_, err := c.WriteTo(make([]byte, 1<<16), c.LocalAddr())
	call, ok := errors.AsType[*os.SyscallError](err)
	if !ok || call.Syscall != "sendmsg" || !errors.Is(err, unix.EMSGSIZE) {
		t.Errorf("too large: %v", err)
	}

	for _, to := range []net.Addr{nil, &net.UDPAddr{IP: net.IPv6loopback, Port: c.LocalAddr().(*net.UDPAddr).Port}} {
		if _, err := c.WriteTo(nil, to); err == nil {
			t.Errorf("sent to %v", to)
		}
	}

	expect := func(want error) {
		t.Helper()
		_, _, read := c.ReadFrom(nil)
		if _, write := c.WriteTo(nil, c.LocalAddr()); !errors.Is(read, want) || !errors.Is(write, want) {
			t.Errorf("%v and %v, want %v", read, write, want)
		}
	}
	_ = c.SetDeadline(time.Now())
	expect(os.ErrDeadlineExceeded)
	_ = c.SetDeadline(time.Time{})
	testenv.NoError(t, c.Close())
	expect(net.ErrClosed)
}

func TestAddressesSurviveTheKernelsForm(t *testing.T) {
	c, linkLocal := &Conn{family: unix.AF_INET6}, net.ParseIP("fe80::1")
	for _, addr := range []*net.UDPAddr{
		{IP: net.IP{192, 0, 2, 1}, Port: 7400},
		{IP: linkLocal, Zone: "lo"},
		{IP: linkLocal, Zone: "999999"},
	} {
		var raw sockaddr
		if err := c.encode(&raw, addr); err != nil || c.decode(&raw).String() != addr.String() {
			t.Errorf("%v became %v, %v", addr, c.decode(&raw), err)
		}
	}
}

func TestNoPollerAsksWhetherItCanWrite(t *testing.T) {
	var socket unix.Stat_t
	if err := unix.Fstat(int(listen(t, "127.0.0.1:0").reader.socket), &socket); err != nil {
		t.Fatal(err)
	}

	watch := regexp.MustCompile(fmt.Sprintf(`events: +(\w+) .* ino:%x `, socket.Ino))
	found := false
	files, _ := filepath.Glob("/proc/self/fdinfo/*")
	for _, file := range files {
		info, _ := os.ReadFile(file)
		for _, m := range watch.FindAllSubmatch(info, -1) {
			found = true
			if events, _ := strconv.ParseUint(string(m[1]), 16, 32); events&unix.EPOLLOUT != 0 {
				t.Errorf("%s has %s", file, m[0])
			}
		}
	}
	testenv.Require(t, found, "a system that shows what epoll instances watch")
}

// A node that restarts within its process listens again as soon as Close has returned.
func TestCloseFreesThePortDespiteACallUnderWay(t *testing.T) {
	c := listen(t, "127.0.0.1:0")
	raw, _ := c.SyscallConn()
	closed := make(chan struct{})
	_ = raw.Control(func(uintptr) { // a write holds the descriptor in the same way
		go func() {
			_ = c.Close()
			close(closed)
		}()
		select {
		case <-closed:
			listen(t, c.LocalAddr().String())
		case <-time.After(50 * time.Millisecond): // Close waits for the descriptor, as it should
		}
	})
	<-closed
}
