//go:build integration

package server

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/inside"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// certClient has a certificate with all rights, and a connection to one node.
type certClient struct {
	*client.Client
	cert *x509.Certificate
	node *Server
}

func (f *realCluster) certClient(id wire.NodeID, validity time.Duration) certClient {
	return f.clientWith(id, must[*pki.Bundle](f.t)(f.CA.IssueClient("harbour", validity)))
}

func (f *realCluster) clientWith(id wire.NodeID, b *pki.Bundle) certClient {
	source := pki.NewSource(must[*pki.Credentials](f.t)(b.Credentials()))
	c := must[*client.Client](f.t)(client.Dial(f.t.Context(), client.Config{
		Endpoints: []string{f.Addrs[id]},
		TLS:       source.DialNode(protocol.ALPN, wire.NoNode),
	}))
	f.t.Cleanup(func() { _ = c.Close() })
	return certClient{c, b.Certificate, f.Nodes[id].server}
}

// connected is for until. It returns "" once the node has no connection with h's certificate.
func (h certClient) connected() string {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	for c := range h.node.mu.conns {
		if c.leaf.Equal(h.cert) {
			return "it is still connected"
		}
	}
	return ""
}

// get makes a request as over an HTTPS connection that has been open for a while.
func (h certClient) get(path string) string {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, path, nil)
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{h.cert}}
	h.node.Handler().ServeHTTP(w, r)
	return fmt.Sprint(w.Code, " ", w.Body)
}

func TestAccessEndsAtTheNativePortAndAtHTTP(t *testing.T) {
	t.Parallel()
	f, ctx := newRealCluster(t, 1, 2), t.Context()
	f.start(Config{CutOffAfter: 5 * time.Second}, 1, 2)
	f.await(1, protocol.Healthy)
	admin := f.certClient(1, time.Hour)
	leaked := f.certClient(2, time.Hour)
	brief := f.certClient(2, 6*time.Second)
	wantText(t, leaked.connected()+leaked.get("/version"), "connected200")
	orFatal(t, admin.RevokeCertificate(ctx, leaked.cert))
	until(t, leaked.connected)
	wantText(t, leaked.get("/version"), "was revoked")
	if _, err := leaked.Get(ctx, key(1)); !errors.Is(err, client.ErrAuth) {
		t.Errorf("a revoked certificate gets %v", err)
	}

	wantText(t, admin.RevokeCertificate(ctx, admin.cert), "that you are using")
	wantText(t, admin.RevokeCertificate(ctx, f.Credentials(2, day).Certificate.Leaf), "member remove 2")
	peer := catalog.Revocation{
		Kind: catalog.RevokedSerial,
		Name: f.Nodes[2].host.TLS().Current().Certificate.Leaf.SerialNumber.Text(16),
	}
	wantText(t, inside.Admin(f.Nodes[1].host).Revoke(ctx, peer), "member remove 2")
	list, err := admin.Revocations(ctx)
	if len(list) != 1 || list[0].Name != leaked.cert.SerialNumber.Text(16) {
		t.Errorf("revoked are %v, %v", list, err)
	}

	wantText(t, admin.get("/v1/kv/k?consistency=stale"), "no such key")
	f.Kill(1)
	until(t, brief.connected)
	wantText(t, brief.get("/version"), "expired")
	f.await(2, protocol.Unavailable, "node_cut_off")
	admin.node = f.Nodes[2].server
	wantText(t, admin.get("/v1/kv/k?consistency=stale"), "no contact")
}

func TestARemovedNodeIsRefusedAtTheNativePortAndAtHTTP(t *testing.T) {
	t.Parallel()
	f, ctx := newRealCluster(t, 1), t.Context()
	f.start(Config{}, 1)
	f.await(1, protocol.Healthy)
	admin := f.certClient(1, time.Hour)
	orFatal(t, admin.AddNode(ctx, 2, "127.0.0.1:1"))
	former := f.clientWith(1, must[*pki.Bundle](t)(f.CA.IssueNode("harbour", 2, nil, time.Hour)))
	wantText(t, former.connected()+former.get("/version"), "connected200")

	orFatal(t, admin.RemoveNode(ctx, 2))
	until(t, former.connected)
	wantText(t, former.get("/v1/kv/k"), "node 2, which was removed")
	if _, err := former.Get(ctx, key(1)); !errors.Is(err, client.ErrAuth) {
		t.Errorf("the certificate of a removed node gets %v", err)
	}
}
