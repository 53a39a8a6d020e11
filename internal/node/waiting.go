package node

import (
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

// answerWhileWaiting makes the HTTP port say why, if a member tells the node to wait, until stop is
// called. Such a wait may last until an operator acts, who would otherwise find a port that never
// answers.
//
// A listener that is wrapped is left alone: in a pod of the Helm chart it answers by itself.
func answerWhileWaiting(cfg *Config) (stop func()) {
	l, isPlain := cfg.HTTPListener.(*net.TCPListener)
	if !isPlain {
		return func() {}
	}

	var last atomic.Pointer[hooks.JoinRefusal]
	stopServer := func() {}
	cfg.Host.JoinRefused = func(r hooks.JoinRefusal) {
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
	}
	return func() { stopServer() }
}
