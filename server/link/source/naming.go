package source

import (
	"cmp"
	"crypto/x509"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

// Naming tells whether the URLs and credentials of a source name a keyspace of flotilla, as far as
// that can be seen without asking the source.
type Naming struct {
	// Certain says that the path of a URL names a keyspace, or that the certificate is for one.
	Certain bool
	// Possible has the suffix of a login USER@KEYSPACE, and the first labels of the host names.
	// Only the source knows whether these are keyspaces.
	Possible []string
}

// NamingOf returns the Naming of endpoints, as ParseEndpoints returns them, and of a directory of
// credentials, which may be "". Credentials that cannot be read name nothing.
func NamingOf(endpoints []string, credentials string) (n Naming) {
	s, err := readSecrets(credentials, nil)
	if err != nil {
		s = new(secrets)
	}
	add := func(name string) {
		if catalog.CheckKeyspaceName(name) == nil && !slices.Contains(n.Possible, name) {
			n.Possible = append(n.Possible, name)
		}
	}
	if _, suffix, found := strings.CutLast(s.user, "@"); found {
		add(suffix)
	}

	for _, endpoint := range endpoints {
		u, err := url.Parse(endpoint)
		if err != nil {
			continue
		}
		showsCertificate := u.Scheme == "https"
		n.Certain = n.Certain || u.Path != "" || (showsCertificate && s.isForOneKeyspace())
		if host := cmp.Or(s.serverName, u.Hostname()); !isAddress(host) {
			label, _, _ := strings.Cut(host, ".")
			add(label)
		}
	}
	return n
}

func isAddress(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

func (s *secrets) isForOneKeyspace() bool {
	if s.certificate == nil {
		return false
	}
	leaf, err := x509.ParseCertificate(s.certificate.Certificate[0])
	if err != nil {
		return false
	}
	_, rights, err := pki.RightsOf(leaf)
	return err == nil && rights.Keyspace != ""
}
