package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"flotilla/internal/httplimit"
	"flotilla/quictransport/pki"
)

// httpOptions say how the HTTP side listens.
type httpOptions struct {
	addr      string
	tls       bool
	tokenFile string
	debug     bool
}

// Limits of the HTTP side, with the reason of each.
const (
	maxHTTPConns      = 1024             // a flood of connections stays below the file limit
	maxHeaderBytes    = 64 << 10         // the key is in the path: 4 KiB of it, percent-encoded
	readHeaderTimeout = 5 * time.Second  // slow headers hold no connection
	readTimeout       = 30 * time.Second // 1 MiB at 35 kB/s
	writeTimeout      = 60 * time.Second // a profile of 30 s, a large answer to a slow reader
	idleTimeout       = 2 * time.Minute
)

// httpServer is a node's listening HTTP side.
type httpServer struct {
	listener net.Listener
	server   http.Server
	done     chan error
}

// listenHTTP binds the address at once, so that a busy port is found before the node starts; serve follows.
func listenHTTP(o httpOptions) (*httpServer, error) {
	l, err := net.Listen("tcp", o.addr)
	if err != nil {
		return nil, fmt.Errorf("listen for HTTP on %s: %w", o.addr, err)
	}
	return &httpServer{listener: l, done: make(chan error, 1)}, nil
}

// addr is the address bound, with its real port.
func (h *httpServer) addr() string { return h.listener.Addr().String() }

// serve starts answering with handler.
func (h *httpServer) serve(o httpOptions, source *pki.Source, handler http.Handler) {
	l := h.listener
	if o.tls {
		l = tls.NewListener(l, source.HTTPConfigWithRights())
	}
	h.server = http.Server{
		Handler: handler, ReadHeaderTimeout: readHeaderTimeout, ReadTimeout: readTimeout, WriteTimeout: writeTimeout,
		IdleTimeout: idleTimeout, MaxHeaderBytes: maxHeaderBytes,
	}
	httplimit.Apply(&h.server, maxHTTPConns)
	go func() { h.done <- h.server.Serve(l) }()
}

// close finishes what is under way until ctx ends, and joins the serving goroutine.
func (h *httpServer) close(ctx context.Context) error {
	err := h.server.Shutdown(ctx)
	if err != nil {
		err = errors.Join(err, h.server.Close())
	}
	if e := <-h.done; !errors.Is(e, http.ErrServerClosed) {
		err = errors.Join(err, e)
	}
	return err
}
