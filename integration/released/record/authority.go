package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"path/filepath"
	"time"

	"flotilla/integration/released"
)

// authority is a CA that a tenant brings.
type authority struct {
	certificate *x509.Certificate
	key         *ecdsa.PrivateKey
}

func newAuthority(name string) *authority {
	a := &authority{certificate: template(name), key: newKey()}
	a.certificate.IsCA, a.certificate.KeyUsage = true, x509.KeyUsageCertSign
	a.certificate = get(x509.ParseCertificate(a.sign(a.certificate, a.key)))
	return a
}

// issue writes a certificate for the user "app" into released.CertDir(name).
func (a *authority) issue(name string) {
	client, key := template("app"), newKey()
	client.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	dir := released.CertDir(name)
	must(os.Mkdir(dir, 0o700))
	for file, block := range map[string]*pem.Block{
		"ca.crt":     {Type: "CERTIFICATE", Bytes: a.certificate.Raw},
		"client.crt": {Type: "CERTIFICATE", Bytes: a.sign(client, key)},
		"client.key": {Type: "PRIVATE KEY", Bytes: get(x509.MarshalPKCS8PrivateKey(key))},
	} {
		must(os.WriteFile(filepath.Join(dir, file), pem.EncodeToMemory(block), 0o600))
	}
}

func (a *authority) sign(certificate *x509.Certificate, key *ecdsa.PrivateKey) []byte {
	return get(x509.CreateCertificate(rand.Reader, certificate, a.certificate, key.Public(), a.key))
}

func template(commonName string) *x509.Certificate {
	return &x509.Certificate{
		Subject:               pkix.Name{CommonName: commonName},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		BasicConstraintsValid: true,
	}
}

func newKey() *ecdsa.PrivateKey { return get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }

func readCertificate(file string) *x509.Certificate {
	block, _ := pem.Decode(get(os.ReadFile(file)))
	return get(x509.ParseCertificate(block.Bytes))
}
