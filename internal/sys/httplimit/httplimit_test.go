package httplimit

import (
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// pipes is a listener in memory.
type pipes chan net.Conn

func (p pipes) Addr() net.Addr { return &net.TCPAddr{} }
func (p pipes) Close() error {
	close(p)
	return nil
}

func (p pipes) Accept() (net.Conn, error) {
	if c, ok := <-p; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

// send connects and sends text. When the server closes the connection, the channel gets all that it
// answered.
func (p pipes) send(text string) <-chan string {
	ours, theirs := net.Pipe()
	p <- theirs
	answer := make(chan string, 1)
	go func() {
		_, _ = io.WriteString(ours, text)
		all, _ := io.ReadAll(ours)
		answer <- string(all)
	}()
	synctest.Wait()
	return answer
}

func TestWhichConnectionIsDisplaced(t *testing.T) {
	const (
		get  = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"
		slow = "PUT /slow HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nab"
	)
	for name, text := range map[string]string{
		"silent":        "",
		"kept alive":    get,
		"half a header": get[:9],
		"half a body":   slow[:len(slow)-1],
		"busy":          slow,
	} {
		synctest.Test(t, func(t *testing.T) {
			s := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if _, err := io.ReadAll(r.Body); err == nil && r.URL.Path == "/slow" {
					time.Sleep(time.Minute)
				}
			}), IdleTimeout: time.Hour}
			Apply(s, 2)
			p := make(pipes)
			go func() { _ = s.Serve(p) }()
			defer s.Close()

			first, busy := p.send(text), p.send(slow)
			began := time.Now()
			served := strings.Contains(<-p.send(get), "200 OK")
			synctest.Wait()
			want := text != slow
			if served != want || (len(first) == 1) != want || time.Since(began) > timeout {
				t.Errorf("%s: newcomer served: %v, after %v; %d closed", name, served, time.Since(began), len(first))
			}
			if got := <-busy; !strings.Contains(got, "Connection: close") {
				t.Errorf("%s: the request under way got %q", name, got)
			}
		})
	}
}

// A handler that waits before it has read the body must end with its connection. Otherwise the
// limit would not bound handlers.
func TestDisplacedRequestEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		running, done := make(chan struct{}, 3), make(chan struct{})
		s := &http.Server{Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			running <- struct{}{}
			select {
			case <-r.Context().Done():
			case <-done:
			}
			<-running
		})}
		Apply(s, 1)
		p := make(pipes)
		go func() { _ = s.Serve(p) }()

		for range cap(running) {
			p.send("PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\na")
			time.Sleep(2 * grace)
		}
		if len(running) != 1 {
			t.Errorf("%d handlers run for one connection", len(running))
		}
		close(done)
		s.Close()
		time.Sleep(time.Second) // net/http lingers on a connection whose request it has not read
	})
}
