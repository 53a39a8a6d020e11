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

// rightsOf returns the rights of the caller on a connection; state is nil without TLS. A caller
// that has no certificate with a flotilla URI gets all rights, because it was admitted in another
// way: by a token, or by a CA that is configured for the listener.
func rightsOf(state *tls.ConnectionState) pki.Rights {
	ours := func(u *url.URL) bool { return u.Scheme == pki.Scheme }
	if state == nil || len(state.PeerCertificates) == 0 || !slices.ContainsFunc(state.PeerCertificates[0].URIs, ours) {
		return pki.AllRights()
	}
	rights, _ := pki.PeerRights(*state) // a URI that cannot be parsed yields no rights
	return rights
}

func forbidden(rights pki.Rights, action string) *wire.Error {
	return &wire.Error{Code: wire.CodeForbidden, Detail: rights.Refusal(action)}
}

// permitConn returns a reason to close a native connection if its certificate allows no request at
// all, and otherwise nil. Such a connection is closed before the server's welcome message, so that
// it does not displace another client's connection.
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
		// These kinds carry an administrative operation. Its Rights field names the callers who may
		// run it, and DataReaders and StatusReaders mark the operations that only read.
		allowed := q.Op().Rights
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
