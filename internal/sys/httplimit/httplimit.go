// Package httplimit limits the number of connections of an HTTP/1 server, without letting idle
// connections keep others out.
//
// Each connection has one of a fixed number of slots. It is "busy" while a handler works on a
// request that has arrived completely. At all other times it is "waiting" for its client. While all
// slots are taken, two rules make room:
//   - A new connection takes the slot of the one that has been waiting longest, if that has waited
//     for more than half a second. If there is none, the new connection waits for up to two
//     seconds, and is then closed.
//   - A connection that begins a request is closed after its answer.
package httplimit

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// grace is how long a connection may wait for its client before it can lose its slot. A new
	// connection may have to wait that long for a slot, so grace is below the timeout of a health
	// check, which is often one second.
	grace = 500 * time.Millisecond
	// timeout is how long a new connection waits for a slot before it is closed. retry is the pause
	// between its attempts.
	timeout = 2 * time.Second
	retry   = 5 * time.Millisecond
)

// connKey is the key under which a request's context has its connection.
type connKey struct{}

// limiter gives each admitted connection one of limit slots.
type limiter struct {
	limit int
	mu    sync.Mutex
	conns map[net.Conn]*admitted
}

// admitted is the state of a connection that has a slot.
type admitted struct {
	// since is when the connection began to wait for its client to send a whole request. It is zero
	// while the connection is busy.
	since time.Time
	// cancel cancels the context of the connection's request. Closing the connection is not enough,
	// because the server does not notice that while a body is unread.
	cancel context.CancelFunc
}

// Apply limits s to at most limit connections. It wraps s.Handler, and sets s.ConnContext and
// s.ConnState.
func Apply(s *http.Server, limit int) {
	l := &limiter{limit: limit, conns: make(map[net.Conn]*admitted)}
	s.Handler = l.watch(s.Handler)
	s.ConnContext = l.admit
	s.ConnState = l.changed
}

// admit waits for a slot for c, and closes c if none becomes free. It runs in the server's accept
// loop, so further connections wait in the kernel meanwhile.
func (l *limiter) admit(ctx context.Context, c net.Conn) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	for began := time.Now(); !l.takeSlot(c, cancel); {
		if time.Since(began) >= timeout || syncutil.Sleep(ctx, retry) != nil {
			drop(c)
			cancel()
			break
		}
	}
	return context.WithValue(ctx, connKey{}, c)
}

// takeSlot gives c a slot, and reports whether it could. If all slots are taken, it closes the
// connection that has been waiting longest, provided that that is longer than grace.
func (l *limiter) takeSlot(c net.Conn, cancel context.CancelFunc) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.conns) >= l.limit {
		var idlest net.Conn
		oldest := time.Now().Add(-grace)
		for other, a := range l.conns {
			if !a.since.IsZero() && a.since.Before(oldest) {
				idlest, oldest = other, a.since
			}
		}
		if idlest == nil {
			return false
		}
		drop(idlest)
		l.forget(idlest)
	}
	l.conns[c] = &admitted{time.Now(), cancel}
	return true
}

// forget frees the slot of c, and cancels its request. The caller holds l.mu.
func (l *limiter) forget(c net.Conn) {
	if a := l.conns[c]; a != nil {
		a.cancel()
		delete(l.conns, c)
	}
}

// drop closes c without TLS's closing alert, which could block.
func drop(c net.Conn) {
	if secure, ok := c.(*tls.Conn); ok {
		c = secure.NetConn()
	}
	_ = c.Close() // the connection is closed even after an error
}

// changed is the server's ConnState hook. It frees the slot of a connection that the server is
// done with.
func (l *limiter) changed(c net.Conn, state http.ConnState) {
	if state == http.StateClosed || state == http.StateHijacked {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.forget(c)
	}
}

// setWaiting records since when c has been waiting. A zero time marks c as busy. setWaiting reports
// whether all slots are taken.
func (l *limiter) setWaiting(c net.Conn, since time.Time) (full bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if a := l.conns[c]; a != nil {
		a.since = since
	}
	return len(l.conns) >= l.limit
}

// watch wraps next so that a connection counts as busy, and keeps its slot, from the end of its
// request's body until next returns.
func (l *limiter) watch(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c, _ := r.Context().Value(connKey{}).(net.Conn)
		// A request without a body is busy from now on, which a zero time stands for. One with a
		// body counts as waiting for its client until the body has been read.
		var since time.Time
		if r.ContentLength != 0 {
			since = time.Now()
			// Replace the body only in a copy of the request, because a handler must not change
			// the original.
			r = r.WithContext(r.Context())
			r.Body = &body{r.Body, func() { l.setWaiting(c, time.Time{}) }}
		}
		// If all slots are taken, have the server close this connection after the answer.
		if l.setWaiting(c, since) {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
		l.setWaiting(c, time.Now())
	})
}

// body is a request's body that calls ended when it has been read to its end.
type body struct {
	io.ReadCloser
	ended func()
}

func (b *body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == io.EOF {
		b.ended()
	}
	return n, err
}
