package node

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"log"
	"net"
	"net/http"
	"time"

	"golang.org/x/time/rate"

	"flotilla/internal/sys/httplimit"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/certlife"
)

// The limits of the HTTP server.
const (
	// maxHTTPConns keeps a flood of connections from using up the process's file descriptors.
	maxHTTPConns   = 1024
	maxHeaderBytes = 64 << 10 // a path may hold a key of 4 KiB, percent-encoded
	// readHeaderTimeout keeps a client from holding a connection by sending its headers slowly.
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 30 * time.Second // enough for a body of 1 MiB at 35 kB/s
	writeTimeout      = 60 * time.Second // enough for a profile of 30 s, or a large answer
	idleTimeout       = 2 * time.Minute
	// handshakeLogInterval is the least time between two log lines about failed TLS handshakes. It
	// keeps unauthenticated callers from filling the log.
	handshakeLogInterval = 10 * time.Second
)

// serveHTTP starts serving the HTTP port, and returns a function that stops the server. stop lets
// the requests in progress finish until its context ends, then closes their connections, and waits
// for the serving goroutine.
func (n *Node) serveHTTP(cfg Config) (stop func(context.Context) error) {
	l := cfg.HTTPListener
	if cfg.HTTPTLS {
		// This configuration also admits certificates with restricted rights. The handler enforces
		// those rights.
		l = tls.NewListener(l, n.Host.TLS().HTTPConfigWithRights())
	}

	server := &http.Server{
		Handler:           n.native.Handler(),
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ConnContext:       certlife.NoteConnection,
		ErrorLog:          log.New(&httpErrors{handshakes: rate.Sometimes{Interval: handshakeLogInterval}}, "", 0),
	}
	// HTTP may use at most an eighth of the process's file descriptors. httplimit.Apply enforces
	// that by setting the hook server.ConnState. The code below replaces the hook, so the new hook
	// must call the old one.
	httplimit.Apply(server, min(maxHTTPConns, runtimeutil.OpenFiles()/8))
	limitHook := server.ConnState
	server.ConnState = func(c net.Conn, state http.ConnState) {
		limitHook(c, state)
		if secure, ok := c.(*tls.Conn); ok && state == http.StateClosed {
			// Audit a failed TLS handshake. The connection is closed, so Handshake only returns the
			// earlier result, and HandshakeFailed ignores nil.
			n.audit.HandshakeFailed("http", c.RemoteAddr(), secure.Handshake())
		}
	}
	done := make(chan error, 1)
	go func() { done <- server.Serve(l) }()
	return func(ctx context.Context) error {
		err := server.Shutdown(ctx)
		if err != nil {
			err = errors.Join(err, server.Close())
		}
		if e := <-done; !errors.Is(e, http.ErrServerClosed) {
			err = errors.Join(err, e)
		}
		return err
	}
}

// httpErrors forwards the error log of net/http to the standard logger, and rate-limits the lines
// about failed TLS handshakes.
type httpErrors struct{ handshakes rate.Sometimes }

// Write implements io.Writer.
func (e *httpErrors) Write(line []byte) (int, error) {
	pass := func() { log.Print(string(line)) }
	if bytes.HasPrefix(line, []byte("http: TLS handshake error")) {
		e.handshakes.Do(pass)
	} else {
		pass()
	}
	return len(line), nil
}
