package etcd

import (
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/gorilla/websocket"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/util/guard"
)

// The release of etcd whose API is served. Clients choose paths and features by it.
const (
	serverVersion  = "3.7.0"
	clusterVersion = "3.7.0"
)

const idleTimeout = 5 * time.Minute

func bothHTTPVersions() *http.Protocols {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // the listener has already terminated TLS
	return &protocols
}

// newHTTP returns the server for the JSON gateway, the health checks and the metrics. The gateway
// offers each gRPC method of etcd's API (s.methods) under one or more URL paths.
//
// A request passes through these handlers:
//  1. limitUnread bounds the memory that a client ties up by not reading its replies.
//  2. filterRequests refuses the requests that must not be served.
//  3. route serves a gRPC call, and passes any other request to mux.
func (s *Server) newHTTP() *http.Server {
	mux := http.NewServeMux()
	for _, m := range s.methods {
		serve := func(w http.ResponseWriter, r *http.Request) {
			if websocket.IsWebSocketUpgrade(r) {
				s.serveWebSocket(m, w, r)
			} else {
				s.serveJSON(m, w, r)
			}
		}
		for _, path := range m.paths {
			mux.HandleFunc(path, serve)
			mux.HandleFunc(strings.Replace(path, "/v3/", "/v3beta/", 1), serve)
		}
	}

	for _, prefix := range []string{"/v3/", "/v3beta/"} {
		mux.HandleFunc(prefix, func(w http.ResponseWriter, _ *http.Request) {
			writeStatus(w, status.Error(codes.NotFound, http.StatusText(http.StatusNotFound)))
		})
	}

	for _, method := range []string{http.MethodGet, http.MethodOptions} {
		mux.HandleFunc(method+" /health", s.health)
		mux.HandleFunc(method+" /livez", s.livez)
		mux.HandleFunc(method+" /livez/{check}", s.livez)
		mux.HandleFunc(method+" /readyz", s.readyz)
		mux.HandleFunc(method+" /readyz/{check}", s.readyz)
	}
	mux.HandleFunc("GET /metrics", s.metrics)
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, struct {
			Server  string `json:"etcdserver"`
			Cluster string `json:"etcdcluster"`
			Storage string `json:"storage"`
		}{serverVersion, clusterVersion, clusterVersion})
	})
	// A gRPC call can arrive at this HTTP server too. It is served directly, without mux.
	route := func(w http.ResponseWriter, r *http.Request) {
		if isGRPC(r) {
			s.serveGRPCOverHTTP(w, r)
			return
		}
		mux.ServeHTTP(w, r)
	}
	return &http.Server{
		Protocols:      bothHTTPVersions(),
		HTTP2:          http2Limits(),
		Handler:        s.limitUnread(s.filterRequests(route)),
		MaxHeaderBytes: maxHeaderBytes,
		ReadTimeout:    bodyTimeout,
		WriteTimeout:   writeTimeout,
		IdleTimeout:    idleTimeout,
		ErrorLog:       slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelWarn),
	}
}

// filterRequests refuses requests that a web page has sent, and all once the server has stopped.
// It passes the others to next, under s.guard, which turns a panic into an error.
func (s *Server) filterRequests(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		if r.Context().Value(http.LocalAddrContextKey).(connAddr).conn.isSentAway() {
			w.Header().Set("Connection", "close")
		}
		if s.fromWebPage(r) {
			s.refuseWebPage(w, r)
			return
		}
		// beginRequest counts the request in s.running, for which Close waits.
		if !s.beginRequest() {
			refuseRequest(w, r, rpctypes.ErrGRPCStopped)
			return
		}
		defer s.running.Done()

		// OPTIONS gets an empty response with status 200, as in etcd. But HAProxy checks with
		// OPTIONS by default, so a health check gets its true status.
		if r.Method == http.MethodOptions && !isHealthCheck(r) {
			return
		}
		err := s.guard.Do(guard.NoGroup, panicLabelRequest, func() error {
			next.ServeHTTP(w, r)
			return nil
		})
		if err != nil {
			// The handler has panicked. A part of the response may be written, so net/http must cut
			// it off.
			panic(http.ErrAbortHandler)
		}
	}
}

// isHealthCheck reports whether the OPTIONS request r asks for /health, /livez or /readyz, or for
// one of their checks. A request with an Origin is a CORS preflight instead.
func isHealthCheck(r *http.Request) bool {
	if r.Header.Get("Origin") != "" || isGRPC(r) {
		return false
	}
	first, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	return first == "health" || first == "livez" || first == "readyz"
}

// refuseRequest answers r with the gRPC status err. The answer is in gRPC if r is a gRPC call, and
// in JSON otherwise.
func refuseRequest(w http.ResponseWriter, r *http.Request, err error) {
	if !isGRPC(r) {
		writeStatus(w, err)
		return
	}
	w.Header().Set("Content-Type", grpcContentType)
	// false says that no message was sent, so the status goes into the header and not the trailer.
	setGRPCStatus(w.Header(), false, err)
}

// fromWebPage reports whether a web page sent r. Such a request is refused, because any page could
// otherwise read and write keys through its visitor's browser.
//
// Two headers give a browser's request away. Origin is sent with every POST, and only a POST can
// read or write keys. Sec-Fetch-Site is "none" only if the user has entered the address.
//
// Some WebSocket libraries send the URL that they dial as the origin. This server serves no pages,
// so that is no page, unless it was loaded from another server whose host name was then pointed at
// this address (DNS rebinding). TLS rules that out, and so does a host that DNS has no say in.
func (s *Server) fromWebPage(r *http.Request) bool {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "none" {
		return true
	}
	origin := r.Header.Get("Origin")
	if origin == "" {
		return false
	}
	if !s.cfg.Plain {
		return !strings.EqualFold(origin, "https://"+r.Host)
	}
	host := hostOf(r.Host)
	return !strings.EqualFold(origin, "http://"+r.Host) || !(isAddress(host) || host == "localhost")
}

// refuseWebPage answers a request of a web page. It logs the reason too, because a WebSocket
// library shows only "403 Forbidden".
func (s *Server) refuseWebPage(w http.ResponseWriter, r *http.Request) {
	const reason = "web pages may not use etcd's API"
	const next = "if the client is no browser, have it omit the headers Origin and Sec-Fetch-Site"
	from := r.Context().Value(http.LocalAddrContextKey).(connAddr).conn.raw.RemoteAddr()
	s.listener.logRefusal("etcd client refused", from, reason, next)
	refuseRequest(w, r, status.Error(codes.PermissionDenied, "flotilla: "+reason+": "+next))
}
