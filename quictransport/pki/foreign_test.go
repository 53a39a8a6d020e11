package pki

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

func TestCAFilesInCommonFormats(t *testing.T) {
	a, _ := CreateCA("a")
	b, _ := CreateCA("b")
	client, _ := a.IssueClient("a", time.Hour)
	ended := *a.Certificate
	ended.NotAfter = time.Now().Add(-time.Minute)
	old, _ := sign(&ended, &ended, a.key.Public(), a.key)
	dir := t.TempDir()
	check(t, a.WriteDir(dir))
	key, _ := os.ReadFile(filepath.Join(dir, CAKeyFile))
	one := string(a.PEM())
	two := string(b.PEM())
	leaf := string(encodeCertificates(client.Certificate))
	for name, x := range map[string]struct{ file, want string }{
		"bundle":            {one + two + one, "2 0 <nil>"},
		"Notepad":           {"\xef\xbb\xbf" + strings.ReplaceAll(one+two, "\n", "\r\n"), "2 0 <nil>"},
		"UTF-16":            {"\xff\xfe" + strings.Join(strings.Split(one, ""), "\x00") + "\x00", "1 0 <nil>"},
		"text around":       {"Bag Attributes\n  subject=a\n" + one + "regards", "1 0 <nil>"},
		"DER":               {string(a.Certificate.Raw), "1 0 <nil>"},
		"with key and leaf": {string(key) + leaf + one, "1 1 <nil>"},
		"with an old one":   {string(encodeCertificates(old)) + two, "1 1 <nil>"},
		"only an old one":   {string(encodeCertificates(old)), "expired on"},
		"only a leaf":       {leaf, `use the certificate of its issuer, "CN=flotilla CA a"`},
		"only a key":        {string(key), "holds \"PRIVATE KEY\""},
		"cut short":         {one + two[:100], "damaged or truncated"},
		"empty":             {"", "the file is empty"},
	} {
		found, skipped, err := ParseAuthorities([]byte(x.file))
		if got := fmt.Sprint(len(found), len(skipped), err); !strings.Contains(got, x.want) {
			t.Errorf("%s: %s, want %s", name, got, x.want)
		}
	}
}

// etcd's grpc-proxy refuses to start with a client certificate that has a common name.
func TestOnlyAProxyHasNoCommonName(t *testing.T) {
	a, _ := CreateCA("a")
	for _, name := range []string{"k", "proxy", "read-only"} {
		for i, scope := range []Scope{ScopeKeyspace, ScopeKeyspace, ScopeProxy, ScopeProxy} {
			rights, proxy := Rights{scope, name, i%2 == 1}, scope == ScopeProxy
			// a handler that knows no proxies must grant them nothing
			if rights.MayRead(name) == proxy {
				t.Errorf("%s: MayRead is %t", rights, proxy)
			}
			b, err := a.IssueClientWithRights("a", rights, time.Hour)
			check(t, err)
			c := b.Certificate
			_, got, _ := RightsOf(c)
			if got != rights || (c.Subject.CommonName == "") != proxy || describe(c).UnsafeForProxy {
				t.Errorf("%s: issued as %s, with the subject %s", rights, got, c.Subject)
			}
			c.Subject.CommonName = ""
			if describe(c).UnsafeForProxy == proxy {
				t.Errorf("%s without a common name: unsafe is %t", rights, proxy)
			}
		}
	}
	if (Rights{Scope: ScopeProxy}).Validate() == nil {
		t.Error("a proxy needs no keyspace")
	}
}

func TestVersion1CertificateIsACAOnlyIfRoot(t *testing.T) {
	a, _ := CreateCA("a")
	client, _ := a.IssueClient("a", time.Hour)
	root, leaf := *a.Certificate, *client.Certificate
	root.Version, root.KeyUsage, leaf.Version, leaf.KeyUsage = 1, 0, 1, 0
	testenv.NoError(t, CheckAuthority(&root))
	if CheckAuthority(&leaf) == nil {
		t.Error("a client's certificate passes for a CA")
	}
}

// A standby shows such a certificate to the cluster that it follows.
func TestCertificateOfAKeyspaceLoadsAsAClientCertificate(t *testing.T) {
	ca, _ := CreateCA("a")
	client, _ := ca.IssueClientWithRights("a", Rights{Scope: ScopeKeyspace, Keyspace: "prod"}, time.Hour)
	dir := t.TempDir()
	check(t, client.WriteDir(dir))
	_, err := LoadClientCertificate(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"))
	if err != nil {
		t.Error(err)
	}
}
