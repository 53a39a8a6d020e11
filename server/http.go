package server

import (
	"cmp"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/util/certlife"
	"flotilla/raft/wire"
)

// kvPrefix begins the paths of the key-value API. The rest of the path is the key.
const kvPrefix = "/v1/kv/"

// browsePrefix begins the paths about a single keyspace. The live page, which is the node's web
// page at "/", uses them to browse the keyspace's keys (Part.Browse).
const browsePrefix = "/v1/keyspaces/"

// manualPrefix begins the paths of the manual (Config.Manual).
const manualPrefix = "/docs/"

// Handler returns the HTTP handler for the key-value API, status, health, metrics and live page.
// The caller's http.Server must set its own limits on the size of headers, on timeouts and on
// connections. Mount the handler on a mux of your own, because imported packages add unguarded
// routes, such as /debug/vars, to http.DefaultServeMux.
func (s *Server) Handler() http.Handler { return s.handler }

// routes builds the handler that Handler returns. A mux has all routes except those of keys. It is
// wrapped in a handler that first checks who is calling, and that serves the keys itself.
func (s *Server) routes() http.Handler {
	mux := s.newMux()
	keys := s.withErrors(s.kv)
	// Only the token's hash is needed; see hasBearerToken.
	tokenHash := sha256.Sum256(s.cfg.Token)
	var first sync.Once
	// Every request passes through root, which limits its body, sets common headers and authorizes
	// it, before it reaches a route.
	root := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		first.Do(func() { s.warnOfDefaultMux(r) })
		r.Body = http.MaxBytesReader(w, r.Body, maxBody)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		moveInTime(w, r)
		if !isPublic(r) && !s.authorize(w, r, tokenHash) {
			return
		}
		if leafOf(r.TLS) != nil {
			s.recordCertificate(r.TLS, r.RemoteAddr, certlife.Connected(r.Context()))
		}
		// A node that has been out of contact with the cluster for too long refuses the requests
		// that would show data.
		if err := s.requireContact(); err != nil && showsData(r) {
			s.writeError(w, err)
		} else if strings.HasPrefix(r.URL.EscapedPath(), kvPrefix) {
			// Bypass the mux, which would clean the path: keys may hold "//" and "..".
			keys.ServeHTTP(w, r)
		} else {
			mux.ServeHTTP(w, r)
		}
	})
	// Refuse cross-origin writes, which another site's page could otherwise make through the user's
	// browser.
	return http.NewCrossOriginProtection().Handler(root)
}

// newMux returns a mux with all routes except those of keys.
func (s *Server) newMux() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", s.livez)
	mux.HandleFunc("GET /readyz", s.readyz)
	mux.HandleFunc("GET /{$}", s.page)
	mux.HandleFunc("GET "+manualPrefix, s.manual)
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, s.cfg.Version)
	})
	mux.HandleFunc("GET /v1/status", s.withErrors(s.serveStatus))
	if s.cfg.Metrics != nil {
		mux.Handle("GET /metrics", promhttp.HandlerFor(s.cfg.Metrics, promhttp.HandlerOpts{}))
	}
	if s.cfg.Debug {
		mux.HandleFunc("GET "+profilerPrefix, serveProfile)
	}

	if s.keyspaces != nil {
		mux.HandleFunc("GET "+browsePrefix+"{keyspace}/diagnosis", s.httpDiagnosis)
		mux.HandleFunc("GET "+browsePrefix+"{keyspace}/connect", s.httpConnect)
		mux.HandleFunc("GET "+browsePrefix+"{keyspace}/{what}", s.browse)
		mux.HandleFunc("POST "+browsePrefix+"{keyspace}/{what}", s.browse)
	}

	mux.HandleFunc("GET "+listPath, s.withErrors(s.httpList))
	mux.HandleFunc("OPTIONS /livez", s.livez) // HAProxy checks with OPTIONS by default
	mux.HandleFunc("OPTIONS /readyz", s.readyz)
	mux.Handle("/", unrouted(mux))
	return mux
}

func (s *Server) manual(w http.ResponseWriter, r *http.Request) {
	if s.cfg.Manual == nil {
		http.Error(
			w,
			"This program does not hold the manual. Read "+findings.Page+
				" in flotilla's source, or run: flotilla explain",
			http.StatusNotFound,
		)
		return
	}
	s.cfg.Manual.ServeHTTP(w, r)
}

// withErrors turns serve into a handler. serve either writes its response and returns nil, or
// returns an error, which the handler then writes.
func (s *Server) withErrors(serve func(http.ResponseWriter, *http.Request) *wire.Error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := serve(w, r); err != nil {
			s.writeError(w, err)
		}
	}
}

// unrouted answers the requests for which mux has no route. It distinguishes an unknown path from a
// wrong method.
func unrouted(mux *http.ServeMux) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		// Ask whether a GET of the same path would have a route. "/" is the pattern of this very
		// handler.
		_, pattern := mux.Handler(&http.Request{Method: http.MethodGet, Host: r.Host, URL: r.URL})
		if pattern != "/" {
			otherMethod(w, r, "GET, HEAD, OPTIONS")
			return
		}
		writeProblem(w, http.StatusNotFound, protocol.Problem{
			Code: "no_such_path", Class: protocol.ClassUsage, Message: "no such path",
			Hint: "keys are at /v1/kv/KEY, their list at /v1/keys, the cluster at /v1/status",
		})
	}
}

// otherMethod answers OPTIONS with the allowed methods, and refuses any other method.
func otherMethod(w http.ResponseWriter, r *http.Request, allowed string) {
	w.Header().Set("Allow", allowed)
	if r.Method != http.MethodOptions {
		writeProblem(w, http.StatusMethodNotAllowed, protocol.Problem{
			Code:    "method",
			Class:   protocol.ClassUsage,
			Message: "method not allowed here",
			Hint:    "use one of " + allowed,
		})
	}
}

// isPublic reports whether r needs no authorization. That holds for the health checks without
// details, the static live page and the manual, which reveal nothing about the data.
func isPublic(r *http.Request) bool {
	switch r.URL.Path {
	case "/", "/livez":
		return true
	case "/readyz":
		return !r.URL.Query().Has("verbose")
	}
	return strings.HasPrefix(r.URL.EscapedPath(), manualPrefix)
}

// authorize reports whether r may be served. If it returns false, it has answered with a refusal.
//
// If r has a client certificate, that must be valid and must allow the request, whatever else r
// presents. Then one more check applies, depending on the configuration:
//
//   - With Config.Token, r must have that bearer token, whose hash is tokenHash.
//   - Otherwise, with ClientCerts, r must have a client certificate.
//   - Otherwise, with LocalNames, r's Host header must be localhost or an IP address. That stops
//     DNS rebinding, in which a web page points its own host name at the loopback address.
//
// With KeysNeedCredential, a request for keys needs the token or a certificate in any case.
func (s *Server) authorize(w http.ResponseWriter, r *http.Request, tokenHash [sha256.Size]byte) bool {
	if err := cmp.Or(s.permitCertificate(r), permitHTTP(r)); err != nil {
		s.auditHTTPRefusal(r, err.Detail)
		s.writeError(w, err)
		return false
	}

	refuse := func(message, hint string) bool {
		s.auditHTTPRefusal(r, message)
		writeProblem(w, http.StatusUnauthorized, protocol.Problem{
			Code:    "unauthorized",
			Class:   protocol.ClassAuth,
			Message: message,
			Hint:    hint,
		})
		return false
	}
	switch {
	case len(s.cfg.Token) > 0:
		if !hasBearerToken(r, tokenHash) {
			w.Header().Set("WWW-Authenticate", `Bearer realm="flotilla"`)
			return refuse("missing or wrong bearer token", "send the header: Authorization: Bearer TOKEN")
		}
	case s.cfg.ClientCerts:
		if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
			return refuse("no client certificate", "present one: curl --cacert ca.crt --cert client.crt --key client.key")
		}
	case s.cfg.KeysNeedCredential && isForKeys(r) && leafOf(r.TLS) == nil:
		return refuse("keys need a token or a client certificate",
			"start the node with --http-token-file, or with --http-tls and present a certificate; "+
				"--unsafe-trust-local lets every local process in")
	case s.cfg.LocalNames && !isLocalhostOrIP(r.Host):
		return refuse("without a token, the host must be an IP address or localhost, not "+strconv.Quote(r.Host),
			"use the IP address, or start the node with --http-token-file")
	}
	return true
}

// isForKeys reports whether r reads, writes or lists the keys of package kv.
func isForKeys(r *http.Request) bool {
	return r.URL.Path == listPath || strings.HasPrefix(r.URL.Path, kvPrefix)
}

// hasBearerToken reports whether r carries the token whose hash is want. It compares hashes, so
// that the comparison takes the same time whatever the lengths of the tokens are.
func hasBearerToken(r *http.Request, want [sha256.Size]byte) bool {
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	got := sha256.Sum256([]byte(strings.TrimLeft(token, " ")))
	return subtle.ConstantTimeCompare(got[:], want[:]) == 1 && strings.EqualFold(scheme, "Bearer")
}

// isLocalhostOrIP reports whether a Host header is empty, localhost or an IP address.
func isLocalhostOrIP(host string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	return host == "" || strings.EqualFold(host, "localhost") || net.ParseIP(host) != nil
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	e := json.NewEncoder(w)
	// A listing of keys has the URL of its next page. Leave the & in it unescaped, so that a user
	// can copy the URL.
	_, listing := v.(*httpListing)
	e.SetEscapeHTML(!listing)
	_ = e.Encode(v) // fails only if the client is gone
}

// writeProblem answers with a JSON error. HTTP clients may automatically repeat a request whose
// response has Retry-After. So that header is set only for ClassUnavailable, which means that the
// request has had no effect.
func writeProblem(w http.ResponseWriter, code int, p protocol.Problem) {
	if p.Class == protocol.ClassUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	writeJSON(w, code, p)
}

// writeError counts e in the metrics, and answers with the matching HTTP status.
func (s *Server) writeError(w http.ResponseWriter, e *wire.Error) {
	s.metrics.countRequest(e)
	p := protocol.ProblemOf(e)
	code := http.StatusServiceUnavailable
	switch {
	case e.Code == wire.CodeTooLarge:
		code = http.StatusRequestEntityTooLarge
	case p.Class == protocol.ClassUsage:
		code = http.StatusBadRequest
	case p.Class == protocol.ClassAuth:
		code = http.StatusForbidden
	case p.Class == protocol.ClassFenced:
		code = http.StatusConflict
	case p.Class == protocol.ClassInternal:
		code = http.StatusInternalServerError
	}
	writeProblem(w, code, p)
}
