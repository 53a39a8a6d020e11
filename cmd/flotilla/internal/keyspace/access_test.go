package keyspace

import (
	"bytes"
	"crypto/x509"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func TestABundleIsDistrustedWholeOrRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expired, err := pki.CreateCA("a")
		testenv.Must(t, err)
		time.Sleep(pki.CAValidity + time.Hour)
		valid, err := pki.CreateCA("b")
		testenv.Must(t, err)
		selectAmong := func(accepted ...*x509.Certificate) ([]*x509.Certificate, error) {
			return selectCAs(&shell.Shell{In: bytes.NewReader(slices.Concat(expired.PEM(), valid.PEM()))}, "-", accepted)
		}

		if found, err := selectAmong(valid.Certificate, expired.Certificate); len(found) != 2 {
			t.Errorf("%d of 2 CAs are selected: %v", len(found), err)
		}
		if _, err := selectAmong(valid.Certificate); err == nil {
			t.Error("a certificate that matches no CA is passed over")
		}
	})
}
