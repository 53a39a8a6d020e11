package node

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"sync/atomic"

	"flotilla/client/protocol"
	"flotilla/internal/host/hooks"
	"flotilla/internal/sys/httplimit"
	"flotilla/internal/sys/interim"
	"flotilla/server"
)

// maxWaitingConns bounds the connections to the HTTP port of a node that waits to be admitted.
const maxWaitingConns = 64

// answerWhileWaiting returns the context with which to open the host. If a member then tells the
// node to wait, the HTTP port says why until stop is called. Such a wait may last until an operator
// acts, who would otherwise find a port that never answers.
//
// A listener that is wrapped is left alone: in a pod of the Helm chart it answers by itself.
func answerWhileWaiting(ctx context.Context, cfg Config) (_ context.Context, stop func()) {
	l, isPlain := cfg.HTTPListener.(*net.TCPListener)
	if !isPlain {
		return ctx, func() {}
	}

	var last atomic.Pointer[hooks.JoinRefusal]
	stopServer := func() {}
	ctx = hooks.OnJoinRefusal(ctx, func(r hooks.JoinRefusal) {
		if last.Swap(&r) != nil {
			return
		}
		var secure *tls.Config
		if cfg.HTTPTLS {
			secure = r.TLS.HTTPConfig()
		}
		self := protocol.NodeStatus{ID: r.Node, Address: r.Addr, State: "down"}
		s := &http.Server{
			Handler:           server.WaitingHandler(cfg.Server, r.Cluster, self, func() error { return last.Load().Err }),
			ReadHeaderTimeout: readHeaderTimeout,
			ReadTimeout:       readTimeout,
			WriteTimeout:      writeTimeout,
			MaxHeaderBytes:    maxHeaderBytes,
			ErrorLog:          log.New(io.Discard, "", 0),
		}
		httplimit.Apply(s, maxWaitingConns)
		stopServer = interim.Serve(l, secure, s)
	})
	return ctx, func() { stopServer() }
}
