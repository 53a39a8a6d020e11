package pki

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"strings"
	"time"
)

// Info is what Inspect tells about one certificate.
type Info struct {
	// Name is the flotilla URI, which ParseRights reads; empty for a CA or a foreign certificate.
	Name    string `json:"name,omitempty"`
	Subject string `json:"subject"`
	Issuer  string `json:"issuer"`
	CA      bool   `json:"ca"`
	// Hosts are the names and addresses the certificate is good for over HTTPS.
	Hosts     []string  `json:"hosts,omitempty"`
	Serial    string    `json:"serial"`
	NotBefore time.Time `json:"not_before"`
	NotAfter  time.Time `json:"not_after"`
	Expired   bool      `json:"expired"`
	Algorithm string    `json:"algorithm"`
	// SHA256 is the fingerprint of the whole certificate, in hex.
	SHA256 string `json:"sha256"`
	// UnsafeForProxy says that the certificate has rights to keys but no common name, as those of
	// keyspaces from version 0.3 do. etcd grpc-proxy accepts such a certificate, and extends its
	// rights to every caller who has not logged in.
	UnsafeForProxy bool `json:"unsafe_for_proxy,omitempty"`
}

// Inspect describes each certificate of a PEM file. It checks nothing but the form. Errors
// are *Error.
func Inspect(path string) ([]Info, error) {
	certs, err := readCertificates(path)
	e, ok := errors.AsType[*Error](err)
	if ok && e.Fault == FaultMalformed && strings.HasSuffix(path, ".key") {
		e.advice = "a key file contains no certificate: name the .crt file beside it"
	}
	if err != nil {
		return nil, err
	}
	infos := make([]Info, 0, len(certs))
	for _, c := range certs {
		infos = append(infos, describe(c))
	}
	return infos, nil
}

func describe(c *x509.Certificate) Info {
	sum := sha256.Sum256(c.Raw)
	info := Info{
		Subject:   cmp.Or(c.Subject.CommonName, strings.Join(c.Subject.OrganizationalUnit, ", ")),
		Issuer:    c.Issuer.CommonName,
		CA:        c.IsCA,
		Hosts:     append([]string(nil), c.DNSNames...),
		Serial:    c.SerialNumber.Text(16),
		NotBefore: c.NotBefore.UTC(),
		NotAfter:  c.NotAfter.UTC(),
		Expired:   time.Now().After(c.NotAfter),
		Algorithm: c.PublicKeyAlgorithm.String(),
		SHA256:    hex.EncodeToString(sum[:]),
	}
	if n, r, err := RightsOf(c); err == nil {
		info.Name = r.uri(n).String()
		info.UnsafeForProxy = c.Subject.CommonName == "" && n.Role == RoleClient && r.MayRead(r.Keyspace)
	}

	for _, ip := range c.IPAddresses {
		info.Hosts = append(info.Hosts, ip.String())
	}
	return info
}
