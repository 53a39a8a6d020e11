package connect

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func newCredentials(t *testing.T, validity time.Duration) *pki.Credentials {
	ca, err := pki.CreateCA("c")
	testenv.Must(t, err)
	bundle, err := ca.IssueClient("c", validity)
	testenv.Must(t, err)
	credentials, err := bundle.Credentials()
	testenv.Must(t, err)
	return credentials
}

func TestRenewalsAreWarnedOfOnlyWhereAnotherCASigns(t *testing.T) {
	own := newCredentials(t, time.Hour)
	other := &x509.Certificate{Subject: pkix.Name{CommonName: "flotilla Root CA"}}
	for name, row := range map[string]struct {
		c    Connection
		want int
	}{
		"flotilla's own":    {Connection{Certificate: &own.Certificate, authorities: own.CAs}, 0},
		"during a rotation": {Connection{Certificate: &own.Certificate, authorities: append(own.CAs, other)}, 1},
		"another signer":    {Connection{Certificate: &tls.Certificate{Leaf: other}, authorities: own.CAs}, 1},
	} {
		if got := row.c.RenewalWarnings(t.Context()); len(got) != row.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestACommandWarnsOnceOfItsOverdueCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		credentials := newCredentials(t, 4*time.Hour)
		var stderr strings.Builder
		sh := &shell.Shell{Err: &stderr}
		for _, want := range []int{0, 0, 1, 1} {
			time.Sleep(61 * time.Minute) // the third time enters the last quarter of the life
			WarnOfExpiry(sh, credentials, "pipeline")
			if got := strings.Count(stderr.String(), "the certificate in pipeline expires"); got != want {
				t.Errorf("%d warnings, want %d: %q", got, want, &stderr)
			}
		}
	})
}
