package etcd

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"

	"flotilla/internal/util/clientping"
)

// pipeServer serves gRPC without a host, and returns a function that connects to it.
func pipeServer(t *testing.T) (dial func() net.Conn) {
	s := &Server{cfg: Config{Plain: true}}
	must(t, s.cfg.complete())
	socket := newConnQueue(&net.TCPAddr{})
	l, server := newListener(t.Context(), socket, &s.cfg, nil), s.newGRPC()
	go l.run()
	go func() { _ = server.Serve(l.grpc) }()
	t.Cleanup(func() {
		_ = socket.Close()
		server.Stop()
	})
	return func() net.Conn {
		near, far := net.Pipe()
		socket.conns <- far
		return near
	}
}

func TestSilentConnectionsAreEvicted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial, began := pipeServer(t), time.Now()
		var conns []net.Conn
		for range maxHandshakes + 1 {
			conns = append(conns, dial())
		}
		for i, want := range []time.Duration{0, handshakeTimeout} {
			_, err := conns[i].Read(make([]byte, 1))
			if !errors.Is(err, io.EOF) || time.Since(began) != want {
				t.Errorf("connection %d: %v after %v, want its end after %v", i, err, time.Since(began), want)
			}
		}
	})
}

func TestPingsKeepAConnectionAndSilenceEndsIt(t *testing.T) {
	const (
		preface  = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
		settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
		ping     = "\x00\x00\x08\x06\x00\x00\x00\x00\x00" + "anything"
	)
	synctest.Test(t, func(t *testing.T) {
		conn, ended := pipeServer(t)(), make(chan time.Time, 1)
		go func() {
			_, _ = io.Copy(io.Discard, conn)
			ended <- time.Now()
		}()
		_, err := io.WriteString(conn, preface+settings)
		for i := 0; i < 100 && err == nil; i++ {
			time.Sleep(5 * time.Second) // the shortest pause that etcd allows
			_, err = io.WriteString(conn, ping)
		}
		last := time.Now()
		if silence := (<-ended).Sub(last); err != nil || silence != pingAfter+pingTimeout {
			t.Errorf("the connection ended after %v of silence; pings: %v", silence, err)
		}
	})
}

// A client that pings more often than the server allows is disconnected. This one even pings while
// it has no call, which etcd does not allow.
func TestIdleClientMayUseThePrintedKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := pipeServer(t)
		conn, err := grpc.NewClient("passthrough:///node",
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return dial(), nil }),
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithKeepaliveParams(keepalive.ClientParameters{
				Time:                clientping.Interval,
				Timeout:             clientping.Timeout,
				PermitWithoutStream: true,
			}),
		)
		must(t, err)
		defer conn.Close()
		conn.Connect()
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		if conn.WaitForStateChange(ctx, connectivity.Ready) {
			t.Errorf("the connection is %v, want it ready", conn.GetState())
		}
	})
}

func TestPlainHTTPIsToldToUseTLS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var cfg Config
		must(t, cfg.complete())
		l := newListener(t.Context(), newConnQueue(&net.TCPAddr{}), &cfg, nil)
		for _, method := range []string{"GET", "POST", "DELETE"} {
			near, far := net.Pipe()
			go l.route(far)
			go func() { _, _ = io.WriteString(near, method+" /health HTTP/1.1\r\nHost: a\r\n\r\n") }()
			answer, err := http.ReadResponse(bufio.NewReader(near), nil)
			if err != nil {
				t.Fatalf("%s: %v", method, err)
			}
			body, err := io.ReadAll(answer.Body)
			if err != nil || answer.StatusCode != http.StatusBadRequest || !strings.Contains(string(body), "https://") {
				t.Errorf("%s: %s %q, %v", method, answer.Status, body, err)
			}
			if _, err := near.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
				t.Errorf("%s: after the answer: %v", method, err)
			}
		}
	})
}
