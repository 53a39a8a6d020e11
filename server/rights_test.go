package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

var readOnly = pki.Rights{Scope: pki.ScopeCluster, ReadOnly: true}

func restrictedClient(t *testing.T, ca *pki.Authority, rights pki.Rights, addr string) client.Config {
	b := must[*pki.Bundle](t)(ca.IssueClientWithRights(ca.Cluster(), rights, time.Hour))
	source := pki.NewSource(must[*pki.Credentials](t)(b.Credentials()))
	return client.Config{Endpoints: []string{addr}, TLS: source.DialNode(protocol.ALPN, wire.NoNode)}
}

// No context here has a deadline, so a client that retried a refusal would hang.
func TestNativeRights(t *testing.T) {
	c, ctx := newCluster(t, newBackend(1), 1, defaultLimits()), t.Context()
	refused := func(rights pki.Rights, err error) {
		t.Helper()
		e, ok := errors.AsType[*client.Error](err)
		if !ok || e.Code != "forbidden" || !errors.Is(e, client.ErrAuth) || e.Retryable() ||
			!strings.Contains(e.Message, rights.String()) {
			t.Errorf("%v: %v", rights, err)
		}
	}
	for _, rights := range []pki.Rights{{Scope: pki.ScopeMetrics}, {Scope: pki.ScopeKeyspace, Keyspace: "a"}} {
		cfg := restrictedClient(t, c.ca, rights, c.nodes[0].addr)
		_, err := client.Dial(ctx, cfg)
		refused(rights, err)
		_, err = client.StatusOf(ctx, cfg)
		refused(rights, err)
	}

	reader := must[*client.Client](t)(client.Dial(ctx, restrictedClient(t, c.ca, readOnly, c.nodes[0].addr)))
	defer reader.Close()
	_, err := reader.Put(ctx, key(1), nil)
	refused(readOnly, err)
	if _, err := reader.Get(ctx, key(1)); !errors.Is(err, client.ErrNotFound) {
		t.Errorf("get: %v", err)
	}

	for op := range protocol.AdminOp(32) {
		if op != protocol.OpSettings && op != protocol.OpRevocations {
			_, err = reader.Administer(ctx, protocol.Admin{Op: op, Node: 1})
			refused(readOnly, err)
		}
	}
}

func TestUnlistedKindsAreForbidden(t *testing.T) {
	reads := []protocol.Kind{
		protocol.KindGet, protocol.KindScan, protocol.KindStatus, protocol.KindRoutes, protocol.KindReport,
		protocol.KindSurvey, protocol.KindExport,
	}
	for kind := range protocol.Kind(math.MaxUint8) {
		if err := permitRequest(readOnly, &protocol.Request{Kind: kind}); (err == nil) != slices.Contains(reads, kind) {
			t.Errorf("kind %d: %v", kind, err)
		}
		op := protocol.KeyspaceOp(kind)
		err := permitRequest(readOnly, &protocol.Request{
			Kind:     protocol.KindKeyspace,
			Keyspace: protocol.Keyspace{Op: op},
		})
		if (err == nil) != slices.Contains([]protocol.KeyspaceOp{
			protocol.KeyspaceList, protocol.KeyspaceExport, protocol.KeyspaceAccess,
			protocol.KeyspaceSettings, protocol.KeyspaceShow,
			protocol.KeyspaceRemains, protocol.KeyspaceHash, protocol.KeyspaceBackupSettings,
		}, op) {
			t.Errorf("keyspace operation %d: %v", op, err)
		}
	}
}

func TestClientConnGetsNoRestrictedClientUnasked(t *testing.T) {
	f := newRealCluster(t, 1)
	f.start(Config{}, 1)
	_, err := client.StatusOf(t.Context(), restrictedClient(t, f.CA, readOnly, f.Addrs[1]))
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Code != "tls" {
		t.Errorf("got %v, want a failed handshake", err)
	}
}

func TestHTTPRights(t *testing.T) {
	levels := [][]string{ // each role may use the levels up to its own
		{"GET /", "GET /livez", "GET /readyz"},
		{"GET /metrics", "GET /version", "GET /readyz?verbose"},
		{"GET /v1/status", "GET /v1/keys", "GET /v1/kv/k", "HEAD /v1/kv/k", "GET /v1/keyspaces/a/keys", "POST /v1/keyspaces/a/login"},
		{"PUT /v1/kv/k", "DELETE /v1/kv/k", "GET /debug/pprof/cmdline", "GET /new", "POST /metrics", "GET /metrics/../v1/status"},
	}
	for _, cfg := range []Config{{Debug: true}, {ClientCerts: true}, {Token: []byte("secret")}} {
		handler := newHTTPNode(t, cfg).server.Handler()
		for uri, own := range map[string]int{
			"flotilla://test/client/keyspace/a":           0,
			"flotilla://test/client/keyspace/a/read-only": 0,
			"flotilla://test/client/newer":                0,
			"flotilla://test/client/metrics":              1,
			"flotilla://test/client/read-only":            2,
			"flotilla://test/client":                      3,
			"flotilla://test/node/1":                      3,
			"spiffe://own/authority":                      3,
		} {
			for level, requests := range levels {
				for _, request := range requests {
					method, path, _ := strings.Cut(request, " ")
					w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, nil)
					r.TLS = &tls.ConnectionState{
						PeerCertificates: []*x509.Certificate{{URIs: []*url.URL{must[*url.URL](t)(url.Parse(uri))}}},
					}
					r.Header.Set("Authorization", "Bearer secret")
					handler.ServeHTTP(w, r)
					if (w.Code == http.StatusForbidden) != (level > own) || w.Code == http.StatusUnauthorized {
						t.Errorf("%s, %s: %d %.200s", uri, request, w.Code, w.Body)
					}
				}
			}
		}
	}
}
