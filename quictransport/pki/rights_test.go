package pki

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"strings"
	"testing"
	"time"

	"flotilla/internal/util/pemfile"
)

var restrictedURIs = map[string]Rights{
	"flotilla://alpha/client/read-only":                    {Scope: ScopeCluster, ReadOnly: true},
	"flotilla://alpha/client/metrics":                      {Scope: ScopeMetrics},
	"flotilla://alpha/client/keyspace/a":                   {Scope: ScopeKeyspace, Keyspace: "a"},
	"flotilla://alpha/client/keyspace/read-only":           {Scope: ScopeKeyspace, Keyspace: "read-only"},
	"flotilla://alpha/client/keyspace/read-only/read-only": {Scope: ScopeKeyspace, Keyspace: "read-only", ReadOnly: true},
}

func issueRestricted(t *testing.T, ca *Authority, cluster string, r Rights, validity time.Duration) *Bundle {
	t.Helper()
	b, err := ca.IssueClientWithRights(cluster, r, validity)
	check(t, err)
	return b
}

// admits reports whether a listener accepts the certificate of b, or no certificate if b is nil.
func admits(listener *tls.Config, protocol string, b *Bundle) bool {
	presented := &tls.Certificate{}
	if b != nil {
		presented.Certificate, presented.PrivateKey = [][]byte{b.Certificate.Raw}, b.key
	}
	err, _ := handshake(listener, &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{protocol},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return presented, nil },
	})
	return err == nil
}

func TestRestrictedCertificatesNeedAListenerThatKnowsRights(t *testing.T) {
	ca := newCA(t)
	node := source(t, ca, NodeName("alpha", 1), time.Hour)
	standard := node.Current().baseConfig("h2")
	standard.ClientAuth = tls.RequireAndVerifyClientCert
	standard.ClientCAs = node.Current().caPool
	for uri, rights := range restrictedURIs {
		b := issueRestricted(t, ca, "alpha", rights, time.Hour)
		c, err := b.Credentials()
		if err != nil || c.Rights != rights || describe(b.Certificate).Name != uri {
			t.Errorf("%s was issued as %s: %v", uri, b.Certificate.URIs, err)
		}
		if name, err := NameOf(b.Certificate); err == nil {
			t.Errorf("%s passes for %s", uri, name)
		}
		if admits(standard, "h2", b) ||
			!admits(standard, "h2", issueRestricted(t, ca, "alpha", AllRights(), time.Hour)) {
			t.Errorf("a listener that reads no name does not tell %s from a full certificate", uri)
		}

		for _, b := range []*Bundle{b, resigned(t, ca, b, func(c *x509.Certificate) { *c = *withClientAuth(c) })} {
			if admits(node.ServerConfig(), ClientProtocol, b) || admits(node.HTTPConfig(), "http/1.1", b) ||
				admits(node.ServerConfigWithRights(), PeerProtocol, b) ||
				admits(node.ServerConfigWithRights(), JoinProtocol, b) {
				t.Errorf("%s with usages %v is admitted where nobody asks for its rights",
					uri, b.Certificate.ExtKeyUsage)
			}
			if !admits(node.EtcdConfig(), "h2", b) {
				t.Errorf("%s with usages %v is refused", uri, b.Certificate.ExtKeyUsage)
			}
		}
	}
}

// resigned returns b as another tool might have issued it.
func resigned(t *testing.T, ca *Authority, b *Bundle, change func(*x509.Certificate)) *Bundle {
	t.Helper()
	tmpl := *b.Certificate
	change(&tmpl)
	cert, err := sign(&tmpl, ca.Certificate, &b.key.PublicKey, ca.key)
	check(t, err)
	return &Bundle{Certificate: cert, key: b.key}
}

func TestListenersWithRightsVerify(t *testing.T) {
	ca, r := newCA(t), Rights{Scope: ScopeMetrics}
	node := source(t, ca, NodeName("alpha", 1), time.Hour)
	good := issueRestricted(t, ca, "alpha", r, time.Hour)
	bad := map[string]*Bundle{
		"another CA":      issueRestricted(t, newCA(t), "alpha", r, time.Hour),
		"another cluster": issueRestricted(t, ca, "beta", r, time.Hour),
		"expired":         issueRestricted(t, ca, "alpha", r, -time.Minute),
		"another key":     {Certificate: good.Certificate, key: issueRestricted(t, ca, "alpha", r, time.Hour).key},
		"two names": resigned(t, ca, good, func(c *x509.Certificate) {
			c.URIs = []*url.URL{ClientName("alpha").uri(), c.URIs[0]}
		}),
		"no restriction": resigned(t, ca, good, func(c *x509.Certificate) {
			c.URIs = []*url.URL{ClientName("alpha").uri()}
		}),
	}
	for protocol, listener := range map[string]*tls.Config{
		ClientProtocol: node.ServerConfigWithRights(), "http/1.1": node.HTTPConfigWithRights(), "h2": node.EtcdConfig(),
	} {
		if !admits(listener, protocol, good) || admits(listener, protocol, nil) != (protocol == "http/1.1") {
			t.Errorf("%s: wrong result for a good certificate or on none", protocol)
		}
		for name, b := range bad {
			if admits(listener, protocol, b) {
				t.Errorf("%s admits: %s", protocol, name)
			}
		}
	}
}

func TestRightsHaveOneCanonicalURI(t *testing.T) {
	for role := range strings.SplitSeq(
		" all admin metrics/read-only read-only/ read-only?x keyspace keyspace/ keyspace/A keyspace/a.b "+
			"keyspace/* keyspace/a/b keyspace/%61 keyspace//read-only keyspace/a/../.. keyspace/"+
			strings.Repeat("a", 64),
		" ",
	) {
		if _, r, err := ParseRights("flotilla://alpha/client/" + role); err == nil || r != (Rights{}) {
			t.Errorf("%q gives %v, %v", role, r, err)
		}
	}
	for _, r := range []Rights{
		{},
		{Keyspace: "a"},
		{Scope: ScopeCluster, Keyspace: "a"},
		{Scope: ScopeKeyspace},
		{Scope: 9},
	} {
		if _, err := newCA(t).IssueClientWithRights("alpha", r, time.Hour); err == nil {
			t.Errorf("%#v was issued", r)
		}
	}
}

func TestRightsToAKeyspace(t *testing.T) {
	for r, want := range map[Rights][2]bool{
		{}: {}, {Scope: ScopeMetrics}: {}, {ScopeKeyspace, "ab", false}: {},
		{ScopeKeyspace, "a", true}: {true, false}, {ScopeCluster, "", true}: {true, false},
		{ScopeKeyspace, "a", false}: {true, true}, AllRights(): {true, true},
	} {
		if got := [2]bool{r.MayRead("a"), r.MayWrite("a")}; got != want {
			t.Errorf("%v may read and write: %v", r, got)
		}
	}
}

func TestWildcardHosts(t *testing.T) {
	b, err := newCA(t).IssueNode("alpha", 1, []string{"*.etcd.test"}, time.Hour)
	if err == nil {
		err = b.Certificate.VerifyHostname("team-a.etcd.test")
	}
	check(t, err)
}

// storedCertificate was issued with --keyspace a --read-only.
const storedCertificate = `-----BEGIN CERTIFICATE-----
MIIB5jCCAYugAwIBAgIQDBYM6wbfvdjC1TV2wi+GqTAKBggqhkjOPQQDAjAfMR0w
GwYDVQQDExRmbG90aWxsYSBDQSBmbG90aWxsYTAeFw0yNjEyMjUwODAzMjRaFw0y
NzAzMjUwOTAzMjRaMCkxJzAlBgNVBAMTHmZsb3RpbGxhIGtleXNwYWNlIGEsIHJl
YWQtb25seTBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABF5//tWhK6wieV/vPbKO
WmwSKpTReT57v9I9Aq3A0mlubYuLSHQRpKa9AFyWl80f4Gz0f05k77N80bUeBUfv
kLujgZ4wgZswDgYDVR0PAQH/BAQDAgeAMCwGA1UdJQQlMCMGISqGSIb3FAG+QJN6
g+AHgYpjkhaBiT+Cv1WEwKN6hfTQODAfBgNVHSMEGDAWgBT3oKmotDo+bJkWoLub
NRiv19l7ZTA6BgNVHREEMzAxhi9mbG90aWxsYTovL2Zsb3RpbGxhL2NsaWVudC9r
ZXlzcGFjZS9hL3JlYWQtb25seTAKBggqhkjOPQQDAgNJADBGAiEA3kIdAVFCO/Ly
eAmkLL0smI3k+q3cz0O7hjAUBo+tH2kCIQDvYY4+6xaZRiW818MIUEtW10igwaTG
8/GR5Ng14rcWBw==
-----END CERTIFICATE-----`

func TestStoredRestrictedCertificate(t *testing.T) {
	certs, err := pemfile.Certificates([]byte(storedCertificate))
	check(t, err)
	_, r, err := RightsOf(certs[0])
	usages := withClientAuth(certs[0]).ExtKeyUsage
	if r != (Rights{ScopeKeyspace, "a", true}) || len(usages) != 1 {
		t.Errorf("rights %v, usages %v, error %v", r, usages, err)
	}
}
