package server

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"flotilla/quictransport/pki"
)

// status returns the status of a GET with the given Host header, 0 when the handshake fails.
func status(t *testing.T, c *http.Client, url, host string) int {
	t.Helper()
	r := must[*http.Request](t)(http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil))
	r.Host = host
	resp, err := c.Do(r)
	if err != nil {
		if !strings.Contains(err.Error(), "tls: ") {
			t.Fatal(err)
		}
		return 0
	}
	_ = resp.Body.Close()
	return resp.StatusCode
}

// Without a token, only local host names are accepted. A web page whose name was made to point at
// loopback (DNS rebinding) has the server's own origin, and only its Host header reveals it.
func TestForeignNamesAreRefused(t *testing.T) {
	w := newHTTPNode(t, Config{LocalNames: true})
	for host, want := range map[string]int{
		"": 404, "127.0.0.1:7480": 404, "[::1]:7480": 404, "localhost:7480": 404, "LOCALHOST": 404, "10.1.2.3": 404,
		"evil.example": 401, "evil.example:7480": 401, "localhost.evil.example": 401, "127.0.0.1.evil.example:80": 401,
	} {
		if got := status(t, w.http.Client(), w.http.URL+"/v1/kv/k", host); got != want {
			t.Errorf("host %q: status %d, want %d", host, got, want)
		}
		if got := status(t, w.http.Client(), w.http.URL+"/livez", host); got != 200 {
			t.Errorf("health check by host %q: status %d", host, got)
		}
	}

	guarded := newHTTPNode(t, Config{LocalNames: true, Token: []byte("secret")})
	code, _, _ := guarded.do(t, http.MethodGet, "/v1/kv/k", "", "Authorization", "Bearer secret")
	if code != 404 {
		t.Errorf("with the token: status %d", code)
	}
}

func TestKeysNeedACredential(t *testing.T) {
	w := newHTTPNode(t, Config{LocalNames: true, KeysNeedCredential: true})
	for request, want := range map[string]int{
		"PUT /v1/kv/k": 401, "GET /v1/kv/k": 401, "DELETE /v1/kv/k": 401, "GET /v1/keys": 401, "GET /v1/%6beys": 401,
		"GET /v1/status": 200, "GET /livez": 200, "GET /version": 200,
	} {
		method, path, _ := strings.Cut(request, " ")
		if got, _, _ := w.do(t, method, path, ""); got != want {
			t.Errorf("%s: status %d, want %d", request, got, want)
		}
	}

	guarded := newHTTPNode(t, Config{KeysNeedCredential: true, Token: []byte("secret")})
	if got, _, _ := guarded.do(t, http.MethodPut, "/v1/kv/k", "v", "Authorization", "Bearer secret"); got != 200 {
		t.Errorf("with the token: status %d", got)
	}

	ca := must[*pki.Authority](t)(pki.CreateCA("test"))
	leaf := must[*pki.Bundle](t)(ca.IssueClient("test", time.Hour)).Certificate
	answer, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPut, "https://localhost/v1/kv/k", nil)
	r.TLS.PeerCertificates = append(r.TLS.PeerCertificates, leaf)
	w.server.Handler().ServeHTTP(answer, r)
	if answer.Code != 200 {
		t.Errorf("with a certificate: status %d", answer.Code)
	}
}

// Each kind of caller against each kind of path of a listener off loopback that has no token.
func TestClientCertificates(t *testing.T) {
	ca := must[*pki.Authority](t)(pki.CreateCA("test"))
	foreign := must[*pki.Authority](t)(pki.CreateCA("test"))
	own := must[*pki.Bundle](t)(ca.IssueNode("test", 1, []string{"127.0.0.1"}, time.Hour))
	show := func(b *pki.Bundle, err error) []tls.Certificate {
		t.Helper()
		check(t, err)
		return []tls.Certificate{must[*pki.Credentials](t)(b.Credentials()).Certificate}
	}
	w := newHTTPNode(t, Config{ClientCerts: true})
	srv := httptest.NewUnstartedServer(w.server.Handler())
	srv.TLS = pki.NewSource(must[*pki.Credentials](t)(own.Credentials())).HTTPConfig()
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()

	for name, c := range map[string]struct {
		certs      []tls.Certificate
		keys, live int
	}{
		"nobody":             {nil, 401, 200},
		"client":             {show(ca.IssueClient("test", time.Hour)), 404, 200},
		"node":               {show(ca.IssueNode("test", 2, nil, time.Hour)), 404, 200},
		"of another cluster": {show(ca.IssueClient("other", time.Hour)), 0, 0},
		"of another CA":      {show(foreign.IssueClient("test", time.Hour)), 0, 0},
	} {
		client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{
			InsecureSkipVerify: true, // the server's identity does not matter here
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				if c.certs == nil {
					return &tls.Certificate{}, nil
				}
				return &c.certs[0], nil
			},
		}}}
		for path, want := range map[string]int{
			"/v1/kv/k":                   c.keys,
			"/v1/kv/k?consistency=stale": c.keys,
			"/livez":                     c.live,
			"/":                          c.live,
		} {
			if got := status(t, client, srv.URL+path, ""); got != want {
				t.Errorf("%s, GET %s: status %d, want %d", name, path, got, want)
			}
		}
	}
}
