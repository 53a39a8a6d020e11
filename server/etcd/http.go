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

	"flotilla/internal/replica/guard"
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

// newHTTP returns the server for the JSON gateway, the health checks and the metrics.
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

	mux.HandleFunc("GET /health", s.health)
	mux.HandleFunc("GET /metrics", s.metrics)
	mux.HandleFunc("GET /livez", s.livez)
	mux.HandleFunc("GET /livez/{check}", s.livez)
	mux.HandleFunc("GET /readyz", s.readyz)
	mux.HandleFunc("GET /readyz/{check}", s.readyz)
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, struct {
			Server  string `json:"etcdserver"`
			Cluster string `json:"etcdcluster"`
			Storage string `json:"storage"`
		}{serverVersion, clusterVersion, clusterVersion})
	})
	// A gRPC call can arrive at this server too, and bypasses the paths above.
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

// filterRequests refuses the requests of web pages, and all requests once Close has begun.
func (s *Server) filterRequests(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		switch {
		case fromWebPage(r):
			refuseRequest(w, r, status.Error(codes.PermissionDenied, "flotilla: web pages may not use etcd's API"))
		case s.enter():
			// The server is not closing. enter has counted the request in s.running, for which
			// Close waits.
			defer s.running.Done()
			// OPTIONS gets an empty response with status 200 for any path, as in etcd. It is
			// HAProxy's default check.
			if r.Method != http.MethodOptions {
				err := s.guard.Do(guard.NoGroup, panicLabelRequest, func() error {
					next.ServeHTTP(w, r)
					return nil
				})
				if err != nil {
					// The handler has panicked. A part of the response may be written, so net/http
					// must cut it off.
					panic(http.ErrAbortHandler)
				}
			}
		default:
			// Close has begun.
			refuseRequest(w, r, rpctypes.ErrGRPCStopped)
		}
	}
}

// refuseRequest answers r with a gRPC status, in gRPC or JSON as r has asked.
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
// otherwise reach keys through its visitor's browser.
//
// Only POST reaches keys, and browsers send an Origin with every POST. They also send
// Sec-Fetch-Site, which is "none" only if the user has entered the address. Even a page of the same
// origin is refused. No page is served here, so that page must come from a host name that was
// pointed at this address afterwards (DNS rebinding).
func fromWebPage(r *http.Request) bool {
	site := r.Header.Get("Sec-Fetch-Site")
	return r.Header.Get("Origin") != "" || site != "" && site != "none"
}
