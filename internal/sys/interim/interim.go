// Package interim serves HTTP on a listener until its owner is ready to use it.
package interim

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"
)

// Serve runs server on l, with TLS unless secure is nil. stop closes the server and its
// connections, and leaves l open for its owner. It may be called more than once.
func Serve(l *net.TCPListener, secure *tls.Config, server *http.Server) (stop func()) {
	var borrowed net.Listener = borrowedListener{l}
	if secure != nil {
		borrowed = tls.NewListener(borrowed, secure)
	}
	server.SetKeepAlivesEnabled(false)
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Serve returns an error when the server is closed, which is expected.
		_ = server.Serve(borrowed)
	}()
	return sync.OnceFunc(func() {
		// Close can fail only if the listener is broken, and the owner's next call of the listener
		// reports that too.
		_ = server.Close()
		<-done
		_ = l.SetDeadline(time.Time{})
	})
}

// borrowedListener is the listener as the interim server sees it.
type borrowedListener struct{ *net.TCPListener }

// Close only interrupts Accept, by setting a deadline in the past.
func (l borrowedListener) Close() error { return l.SetDeadline(time.Unix(1, 0)) }
