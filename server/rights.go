package server

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/ops/requestop"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// This file lists what restricted certificates may do, except for the administrative operations,
// whose rights are in package ops. A request that is not listed needs all rights.
//
// A certificate states its rights in a flotilla URI, and is restricted if it has less than all
// rights. Its scope says what it is for:
//   - ScopeCluster covers the whole cluster. A restricted certificate with this scope is read-only.
//   - ScopeMetrics is for reading metrics and health over HTTP.
//   - ScopeKeyspace, ScopeProxy and ScopeStandby are for the etcd port, and allow nothing here.
//
// "Native" is flotilla's own protocol over QUIC, as opposed to HTTP and to etcd's API.

// rightsOf returns the rights of the caller on a connection; state is nil without TLS. If the
// caller has no certificate with a flotilla URI, it has all rights: a token or the listener's own
// CA has admitted it.
func rightsOf(state *tls.ConnectionState) pki.Rights {
	ours := func(u *url.URL) bool { return u.Scheme == pki.Scheme }
	if state == nil || len(state.PeerCertificates) == 0 || !slices.ContainsFunc(state.PeerCertificates[0].URIs, ours) {
		return pki.AllRights()
	}
	rights, _ := pki.PeerRights(*state) // A name that is not understood has no rights.
	return rights
}

func forbidden(rights pki.Rights, action string) *wire.Error {
	return &wire.Error{Code: wire.CodeForbidden, Detail: rights.Refusal(action)}
}

// permitConn refuses a native connection on which no request would be allowed. It is refused before
// the server's welcome message, and takes no other client's place among the connections.
func permitConn(rights pki.Rights) *closeReason {
	if rights.Scope == pki.ScopeCluster {
		return nil
	}
	const etcdPort = ", only the etcd port"
	// Tell the client what its certificate is good for instead.
	only := map[pki.Scope]string{
		pki.ScopeKeyspace: etcdPort,
		pki.ScopeProxy:    etcdPort,
		pki.ScopeStandby:  etcdPort,
		pki.ScopeMetrics:  ", only /metrics",
	}
	text := rights.Refusal("use the native protocol" + only[rights.Scope])
	return &closeReason{code: protocol.CloseForbidden, text: text}
}

// permitRequest refuses a native request that rights do not allow.
func permitRequest(rights pki.Rights, q *protocol.Request) *wire.Error {
	if rights.All() {
		return nil
	}
	// A restricted certificate may only read, and only if its scope is the whole cluster. action
	// describes the request in the refusal.
	reads, action := false, ""
	switch q.Kind {
	case protocol.KindGet, protocol.KindScan, protocol.KindExport,
		protocol.KindRoutes, protocol.KindStatus, protocol.KindReport, protocol.KindSurvey:
		reads = true
	case protocol.KindAdmin, protocol.KindKeyspace, protocol.KindCommand:
		allowed := requestop.Of(q).Rights
		reads = allowed == ops.DataReaders || allowed == ops.StatusReaders
	case protocol.KindPut, protocol.KindDelete, protocol.KindOpenSession, protocol.KindCloseSession:
		action = "write keys"
	}

	if reads && rights.Scope == pki.ScopeCluster {
		return nil
	}
	return forbidden(rights, cmp.Or(action, "administer the cluster"))
}

// permitHTTP refuses an HTTP request that the caller's certificate does not allow.
func permitHTTP(r *http.Request) *wire.Error {
	rights, path := rightsOf(r.TLS), r.URL.EscapedPath()
	if rights.All() {
		return nil
	}

	// The paths below browsePrefix only read, so any method is allowed. Their only POST is a login.
	if strings.HasPrefix(path, browsePrefix) && rights.Scope == pki.ScopeCluster {
		return nil
	}

	pathAllowed := false
	switch {
	case path == "/metrics", path == "/version", path == "/readyz":
		pathAllowed = rights.Scope == pki.ScopeCluster || rights.Scope == pki.ScopeMetrics
	case path == "/v1/status", path == listPath, strings.HasPrefix(path, kvPrefix):
		pathAllowed = rights.Scope == pki.ScopeCluster
	}
	if pathAllowed && (r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions) {
		return nil
	}
	return forbidden(rights, fmt.Sprintf("%.16s %.80s", r.Method, path))
}
