package cert

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/inside"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// caOfAService returns a CA that `flotilla cert init` has not made.
func caOfAService(t *testing.T) catalog.Authority {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	testenv.Must(t, err)
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "Root CA"},
		NotAfter:              time.Now().Add(time.Hour),
		KeyUsage:              x509.KeyUsageCertSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	testenv.Must(t, err)
	return catalog.Authority(der)
}

// A keyspace that has failed over still has the issuers of the former site.
func TestASerialMayBeRenewedByTheIssuerOfAnyKeyspace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := etcdtest.Simulate(t, etcdtest.Options{})
		cluster.Create("shop")
		ca, err := pki.CreateCA("here")
		testenv.Must(t, err)
		bundle, err := ca.IssueClient("here", time.Hour)
		testenv.Must(t, err)
		own, err := bundle.Credentials()
		testenv.Must(t, err)
		c := connect.Connection{Client: cluster.Client(), Certificate: &own.Certificate}
		args := []string{"serial:1234"}
		all, err := ReadRevocations(args)
		testenv.Must(t, err)

		if mayBeRenewed(t.Context(), c, args, all) {
			t.Error("there is a warning, although no other CA signs")
		}
		issuers := []catalog.Issuer{{Cluster: "former", CA: caOfAService(t)}}
		testenv.Must(t, inside.Admin(cluster.Node(1).Host).SetIssuers(t.Context(), "shop", issuers))
		if !mayBeRenewed(t.Context(), c, args, all) {
			t.Error("there is no warning of the former site's CA")
		}
	})
}
