package simtcp_test

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/simtcp"
)

const delay = time.Second

func errOf[T any](_ T, err error) error { return err }

func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("got error %v, want %v", got, want)
	}
}

func connect(t *testing.T) (client, server net.Conn) {
	network, l := listen(t)
	return dial(t, network, l)
}

func listen(t *testing.T) (*simtcp.Network, net.Listener) {
	network := simtcp.NewNetwork(delay)
	l, err := network.Listen("127.0.0.1:0")
	wantError(t, err, nil)
	return network, l
}

func dial(t *testing.T, network *simtcp.Network, l net.Listener) (client, server net.Conn) {
	accepted := make(chan net.Conn)
	go func() {
		c, _ := l.Accept() // it fails only after Close
		accepted <- c
	}()
	client, err := network.Dial(t.Context(), l.Addr().String())
	wantError(t, err, nil)
	return client, <-accepted
}

func TestBytesArriveAfterTheDelayAndBeforeTheEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := connect(t)
		began, buffer := time.Now(), []byte("one")
		wantError(t, errOf(client.Write(buffer)), nil)
		copy(buffer, "two")
		wantError(t, errors.Join(errOf(client.Write(buffer)), client.Close()), nil)
		got, err := io.ReadAll(server)
		if string(got) != "onetwo" || err != nil || time.Since(began) != delay {
			t.Errorf("read %q after %v: %v", got, time.Since(began), err)
		}
		wantError(t, errOf(client.Write(buffer)), net.ErrClosed)
	})
}

func TestDeadlineAndCloseEndARead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := connect(t)
		time.AfterFunc(delay, func() { _ = client.SetDeadline(time.Now().Add(delay)) })
		wantError(t, errOf(io.ReadAll(client)), os.ErrDeadlineExceeded)
		wantError(t, errOf(client.Write([]byte("late"))), os.ErrDeadlineExceeded)
		wantError(t, client.SetDeadline(time.Time{}), nil)
		time.AfterFunc(delay, func() { _ = client.Close() })
		wantError(t, errOf(io.ReadAll(client)), net.ErrClosed)
	})
}

func TestAPortIsTakenUntilItIsClosed(t *testing.T) {
	const addr = "127.0.0.1:1"
	network := simtcp.NewNetwork(delay)
	for range 2 {
		l, err := network.Listen(addr)
		wantError(t, err, nil)
		wantError(t, errOf(network.Listen(addr)), syscall.EADDRINUSE)
		wantError(t, l.Close(), nil)
		wantError(t, errOf(l.Accept()), net.ErrClosed)
		wantError(t, errOf(network.Dial(t.Context(), addr)), syscall.ECONNREFUSED)
	}
}

func TestALimitSpreadsTheBytesAndHoldsUpTheWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 64 << 10
		network, l := listen(t)
		client, server := dial(t, network, l)
		simtcp.Limit(l, rate)
		began := time.Now()
		wantError(t, errOf(client.Write(make([]byte, 3*rate))), nil)
		wantError(t, errOf(client.Write(make([]byte, rate))), nil)
		if took := time.Since(began).Round(time.Millisecond); took != 2*time.Second {
			t.Errorf("the writes took %v", took)
		}
		wantError(t, errOf(io.ReadFull(server, make([]byte, 4*rate))), nil)
		if took := time.Since(began).Round(time.Millisecond); took != 4*time.Second+delay {
			t.Errorf("the bytes took %v", took)
		}
	})
}

func TestAStallSilencesOnlyThePresentConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, l := listen(t)
		client, server := dial(t, network, l)
		wantError(t, errOf(client.Write([]byte("under way"))), nil)
		simtcp.Stall(l)
		wantError(t, errors.Join(errOf(client.Write([]byte("later"))), client.Close()), nil)
		wantError(t, server.SetDeadline(time.Now().Add(time.Hour)), nil)
		wantError(t, errOf(server.Read(make([]byte, 1))), os.ErrDeadlineExceeded)

		client, server = dial(t, network, l)
		wantError(t, errOf(client.Write([]byte("new"))), nil)
		wantError(t, errOf(server.Read(make([]byte, 1))), nil)
	})
}
