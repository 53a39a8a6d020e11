package pemfile

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/pem"
	"strings"
	"testing"
)

func armor(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

// newPair returns a certificate in DER, and its key in PEM.
func newPair(t testing.TB) (der []byte, key string) {
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "a"}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, private.Public(), private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return der, armor("PRIVATE KEY", keyDER)
}

func TestFilesAreReadAsPeopleSaveThem(t *testing.T) {
	der, key := newPair(t)
	cert := armor("CERTIFICATE", der)
	for name, form := range map[string]func(string) string{
		"byte-order mark": func(s string) string { return "\ufeff" + s },
		"UTF-16": func(s string) string {
			return "\xff\xfe" + strings.Join(strings.Split(s, ""), "\x00") + "\x00"
		},
		"CRLF":            strings.NewReplacer("\n", "\r\n").Replace,
		"CR":              strings.NewReplacer("\n", "\r").Replace,
		"indented":        strings.NewReplacer("\n", " \n\t\u00a0").Replace,
		"folded":          strings.NewReplacer("\n", " ").Replace,
		"blank lines":     strings.NewReplacer("\n", "\n\n").Replace,
		"no last newline": strings.TrimSpace,
		"with text":       func(s string) string { return "Bag Attributes\n  name: x\n" + s + "regards" },
		"commented copy":  func(s string) string { return "#" + strings.ReplaceAll(s, "\n", "\n# ") + "\n" + s },
	} {
		joined := []byte(form(cert) + form(key) + form(cert) + form(cert))
		if certs, err := Certificates(joined); len(certs) != 3 {
			t.Errorf("%s: %d certificates, %v", name, len(certs), err)
		}
		if _, err := KeyPair(joined, joined); err != nil {
			t.Errorf("%s: key pair: %v", name, err)
		}
	}
}

func TestNoCertificateIsPassedOver(t *testing.T) {
	der, _ := newPair(t)
	cert := armor("CERTIFICATE", der)
	for name, x := range map[string]struct{ text, want string }{
		"cut short":      {cert[:99] + "\n", "is damaged"},
		"no BEGIN":       {cert[30:], "is damaged"},
		"a dash less":    {cert[1:], "is damaged"},
		"long dashes":    {strings.ReplaceAll(cert, "-----", "—–"), "is damaged"},
		"not base64":     {cert[:50] + "!" + cert[51:], "is damaged"},
		"quoted in mail": {"> " + strings.ReplaceAll(cert, "\n", "\n> "), "is damaged"},
		"half commented": {"#" + cert, "is damaged"},
		"a line less":    {cert[:28] + cert[28+65:], "the certificate at line"},
		"trusted":        {armor("TRUSTED CERTIFICATE", der), "not a plain certificate"},
		"PKCS #7":        {armor("PKCS7", der), "not a plain certificate"},
		"DER":            {string(der), "DER"},
		"base64":         {base64.StdEncoding.EncodeToString([]byte(cert)), "base64 -d"},
	} {
		for _, file := range []string{x.text, cert + x.text, x.text + "\n" + cert} {
			if certs, err := Certificates([]byte(file)); err == nil || !strings.Contains(err.Error(), x.want) {
				t.Errorf("%s: %d certificates and the error %v, want %q", name, len(certs), err, x.want)
			}
		}
	}
}

// The END of the first block takes some or all of the dashes that the next BEGIN needs.
func TestBlockThatSharesDashesIsNotPassedOver(t *testing.T) {
	der, key := newPair(t)
	for shared := 1; shared <= 5; shared++ {
		file := "\n" + strings.TrimSpace(armor("CERTIFICATE", der)) + key[shared:40]
		if _, err := Blocks([]byte(file)); err == nil || !strings.Contains(err.Error(), "at line 2 is damaged") {
			t.Errorf("with %d dashes shared, the error is %v", shared, err)
		}
	}
}

func FuzzBlocks(f *testing.F) {
	der, key := newPair(f)
	f.Add([]byte(armor("CERTIFICATE", der) + key))
	f.Add([]byte("-----BEGIN A----------END A----------BEGIN"))
	f.Add([]byte("-----BEGIN A----------END A--------BEGIN B"))
	f.Fuzz(func(t *testing.T, file []byte) {
		blocks, err := Blocks(file)
		begun := bytes.Count([]byte(normalize(file)), []byte("-----BEGIN "))
		if err == nil && len(blocks) < begun {
			t.Errorf("%d blocks begin, and %d are read", begun, len(blocks))
		}
	})
}
