package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/pemfile"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func armor(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

func save[T string | []byte](t *testing.T, dir, name string, text T) {
	t.Helper()
	check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
}

// foreignCA makes a CA as another tool would. Without a parent it is a root.
func foreignCA(name string, key crypto.Signer, parent *Authority, validity time.Duration) *Authority {
	tmpl := template(name, validity)
	tmpl.IsCA = true
	tmpl.BasicConstraintsValid = true
	tmpl.KeyUsage = x509.KeyUsageCertSign
	if parent == nil {
		parent = &Authority{Certificate: tmpl, key: key}
	}
	return &Authority{Certificate: must(sign(tmpl, parent.Certificate, key.Public(), parent.key)), key: key}
}

func TestPEMAsSaved(t *testing.T) {
	ca := newCA(t)
	cert := string(ca.PEM())
	key := armor(keyBlock, must(x509.MarshalPKCS8PrivateKey(ca.key)))
	for name, form := range map[string]func(string) string{
		"byte-order mark": func(s string) string { return "\ufeff" + s },
		"UTF-16": func(s string) string {
			return "\xff\xfe" + strings.Join(strings.Split(s, ""), "\x00") + "\x00"
		},
		"CRLF":            strings.NewReplacer("\n", "\r\n").Replace,
		"CR":              strings.NewReplacer("\n", "\r").Replace,
		"indented":        strings.NewReplacer("\n", " \n\t ").Replace,
		"no last newline": strings.TrimSpace,
		"with text":       func(s string) string { return "Bag Attributes\n  name: x\n" + s },
		"commented copy":  func(s string) string { return "#" + strings.ReplaceAll(s, "\n", "\n#") + "\n" + s },
	} {
		joined := []byte(form(cert) + form(key) + form(cert))
		if certs, err := pemfile.Certificates(joined); len(certs) != 2 {
			t.Errorf("%s: %d certificates, %v", name, len(certs), err)
		}
		if got, err := parseKey(joined); err != nil || !certifies(ca.Certificate, got) {
			t.Errorf("%s: key: %v", name, err)
		}
	}

	postQuantum := must(x509.MarshalPKCS8PrivateKey(must(mldsa.GenerateKey(mldsa.MLDSA44()))))
	for text, want := range map[string]string{
		"":                         "empty",
		cert:                       `holds "CERTIFICATE"`,
		key[:99] + "\n" + cert:     "line 1 is damaged",
		"\n" + key[:99]:            "line 2 is damaged",
		key[1:] + cert:             "line 5 is damaged",
		string(ca.Certificate.Raw): "DER",

		armor("ENCRYPTED PRIVATE KEY", []byte{1}):      "passphrase",
		armor("OPENSSH PRIVATE KEY", []byte{1}):        "OPENSSH",
		armor(keyBlock, postQuantum):                   "not an RSA",
		base64.StdEncoding.EncodeToString([]byte(key)): "base64 -d",
	} {
		if _, err := parseKey([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestForeignCAsSign(t *testing.T) {
	r := must(rsa.GenerateKey(rand.Reader, 1024))
	e := newCA(t).key.(*ecdsa.PrivateKey)
	ed := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	for text, key := range map[string]crypto.Signer{
		armor("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(r)):                                       r,
		armor("EC PARAMETERS", []byte{6}) + armor("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(e))): e,
		armor("EC KEY", must(x509.MarshalECPrivateKey(e))):                                             e,
		armor(keyBlock, must(x509.MarshalPKCS8PrivateKey(ed))):                                         ed,
	} {
		dir := t.TempDir()
		expired := foreignCA("root", key, nil, -time.Minute)
		renewed := foreignCA("root", key, nil, time.Hour)
		save(t, dir, CAFile, append(expired.PEM(), renewed.PEM()...))
		save(t, dir, CAKeyFile, text)
		ca, err := LoadCA(dir)
		if err == nil {
			_, err = LoadNode(nodeDir(t, ca), "alpha", 1)
		}
		if err != nil {
			t.Errorf("%T: %v", key, err)
		}
	}
}

func TestIntermediateCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root := foreignCA("root", newCA(t).key, nil, time.Hour)
		middle := foreignCA("middle", newCA(t).key, root, CAValidity)
		dir, b := t.TempDir(), must(middle.IssueNode("alpha", 1, nil, NodeValidity))
		save(t, dir, CAFile, root.PEM())
		check(t, b.WriteNew(dir))
		e := must(LoadNode(dir, "alpha", 1)).Expiry()
		if !e.Authority || !e.At.Equal(root.Certificate.NotAfter) {
			t.Errorf("the root ends first, but the expiry is %+v", e)
		}

		save(t, dir, NodeFile, encodeCertificates(b.Certificate))
		if _, err := LoadNode(dir, "alpha", 1); err == nil || !strings.Contains(err.Error(), "CN=middle") {
			t.Errorf("without the intermediate: %v", err)
		}

		save(t, dir, NodeFile, encodeCertificates(root.Certificate, middle.Certificate, b.Certificate))
		c := must(LoadNode(dir, "alpha", 1))
		var presented tls.ConnectionState
		for _, der := range c.Certificate.Certificate {
			presented.PeerCertificates = append(presented.PeerCertificates, must(x509.ParseCertificate(der)))
		}
		if name, err := c.verify(presented, x509.ExtKeyUsageServerAuth); name != c.Name {
			t.Errorf("a chain saved root first is shown as %v: %v", name, err)
		}

		time.Sleep(2 * time.Hour)
		_, err := LoadNode(dir, "alpha", 1)
		if !errors.Is(err, &Error{Fault: FaultExpired}) || !strings.Contains(err.Error(), "signing CA") {
			t.Errorf("after the root's end: %v", err)
		}
	})
}

func TestANodeRefusesADamagedBlock(t *testing.T) {
	ca, other := newCA(t), string(newCA(t).PEM())
	for _, file := range []string{CAFile, NodeFile, NodeKeyFile} {
		dir := nodeDir(t, ca)
		save(t, dir, file, other[:99]+"\n"+string(must(os.ReadFile(filepath.Join(dir, file)))))
		_, err := LoadNode(dir, "alpha", 1)
		if !errors.Is(err, &Error{Fault: FaultMalformed}) || !strings.Contains(err.Error(), "line 1 is damaged") {
			t.Errorf("%s: %v", file, err)
		}
	}
}
