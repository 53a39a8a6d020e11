package server

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/certlife"
	"flotilla/quictransport/pki"
)

func TestHTTPMovesAClientAndWarnsIfItComesBackWithTheSameCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serverOver(&fakeHost{}, Config{})
		defer s.Close(t.Context())
		ca := must[*pki.Authority](t)(pki.CreateCA("test"))
		leaf := must[*pki.Bundle](t)(ca.IssueClient("test", 32*time.Hour)).Certificate
		connect := func() (want func(header string, findings int)) {
			ctx := certlife.NoteConnection(t.Context(), nil)
			return func(header string, findings int) {
				t.Helper()
				w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodGet, "/version", nil)
				r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}}
				s.Handler().ServeHTTP(w, r)
				got, found := w.Header().Get("Connection"), s.clientCertificateFindings(1)
				if got != header || len(found) != findings {
					t.Errorf("the header is %q, want %q; the findings are %v, want %d", got, header, found, findings)
				}
			}
		}

		first := connect()
		first("", 0)
		time.Sleep(25 * time.Hour)
		first("close", 0)
		connect()("", 1)
		time.Sleep(7*time.Hour - time.Minute)
		connect()("close", 1)
	})
}
