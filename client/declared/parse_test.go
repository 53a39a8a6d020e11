package declared_test

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/client/declared"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

var check = testenv.Must

func newCA(t *testing.T, name string) *x509.Certificate {
	ca, err := pki.CreateCA(name)
	check(t, err)
	return ca.Certificate
}

func pemOf(ca *x509.Certificate) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Raw}))
}

var sameFiles = []string{
	"keyspaces:\n- name: 007\n  quota: 8Gi\n  settings: {compaction: off, leader-zones: [no, 1e3]}\n- name: no\n  open: no\n  trust: []\n",
	"{\n\t\"keyspaces\": [\n\t\t{\"name\": \"007\", \"quota\": \"8Gi\", \"settings\": {\"compaction\": \"off\", \"leader-zones\": \"no,1e3\"}},\n" +
		"\t\t{\"trust\": [], \"open\": false, \"name\": \"no\"}]\n}",
	"---\nx-a: &a {quota: 8Gi, name: a}\nx-b: &b {quota: 1Gi, settings: {<<: {compaction: 'off'}, leader-zones: 'no,1e3'}}\n" +
		"keyspaces: [{<<: [*a, *b], name: '007'}]\n---\n# nothing\n---\nkeyspaces: [{name: no, open: False, trust: []}]\n",
}

func TestValuesAreReadAsTheyAreWritten(t *testing.T) {
	want := []declared.Keyspace{
		{Name: "007", Quota: "8Gi", Settings: map[string]string{"compaction": "off", "leader-zones": "no,1e3"}},
		{Name: "no", Open: new(false), Trust: declared.CAs{}},
	}
	for _, text := range sameFiles {
		f, err := declared.Parse("f", text, "")
		if diff := cmp.Diff(want, f.Keyspaces); err != nil || diff != "" {
			t.Errorf("%s\n%v\n%s", text, err, diff)
		}
	}
}

func TestMistakesNameTheirLine(t *testing.T) {
	const a = "keyspaces:\n- name: a\n"
	for text, want := range map[string]string{
		"# nothing\n":               "f is empty",
		"keyspace: []":              `f:1: unknown field "keyspace": did you mean keyspaces?`,
		"keyspaces: {a: {}}":        "f:1: keyspaces must be a list",
		"apiVersion: v1":            "kubectl",
		"cluster: {replication: 3}": "f:1: replication is a setting",
		"cluster: {settings: {a: b}}\n---\ncluster: {settings: {a: c}}": `f:3: "a" is already set in line 1`,
		a + "  qouta: 1Gi":                        `f:3: unknown field "qouta": did you mean quota?`,
		a + "  name: b":                           `f:3: "name" is already set in line 2`,
		a + "---\n" + a:                           "f:5: keyspace a is already declared in line 2",
		a + "- quota: 1Gi":                        "f:3: this keyspace has no name",
		a + "- name: Team":                        `f:3: keyspace name "Team"`,
		a + "  quota:":                            "f:3: quota has no value",
		a + "  trust:":                            "f:3: trust has no value",
		a + "  quota: “8Gi”":                      "f:3: “8Gi” is in typographic quotes",
		a + "\tquota: 8Gi":                        "line 3 is indented with a tab",
		a + "  quota: !env Q":                     "f:3: the tag !env",
		a + "- name:\u00a0b":                      "f:3: a no-break space",
		a + "  open: maybe":                       "f:3: open is true or false",
		a + "  trust: [{pem: x}]":                 "f:3: pem: there is no certificate",
		a + "  trust: [{home: true}]":             "f:3: an entry of trust needs either",
		"{" + strings.Repeat("a,", 100_001) + "}": "f:1: the file has more than 100000 fields",

		a + "- &b {<<: *b}": "f:3: merges (<<) are nested deeper",
		"x-a: &a {quota: " + strings.Repeat("x", 1<<16) + "}\nx-b: &b {<<: [" + strings.Repeat("*a,", 99) + "]}\n" +
			a + "  <<: [" + strings.Repeat("*b,", 99) + "]": "expand to more than",
	} {
		_, err := declared.Parse("f", text, "")
		if !errors.Is(err, declared.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("%.100q: got %v, want %s", text, err, want)
		}
	}
}

func TestCAsAreReadBesideTheFile(t *testing.T) {
	dir, ca := t.TempDir(), newCA(t, "a")
	text := pemOf(ca)
	for name, content := range map[string]string{
		"der": string(ca.Raw), "windows": "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n"),
		"folded": strings.ReplaceAll(text, "\n", " "), "cut": text + text[:100],
	} {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		f, err := declared.Parse("f", fmt.Sprintf("keyspaces: [{name: a, trust: [file: %s]}]", name), dir)
		if (err != nil) != (name == "cut") || err == nil && f.Keyspaces[0].Trust[0] != (declared.CA{PEM: text}) {
			t.Errorf("%s: %+v, %v", name, f.Keyspaces, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range sameFiles {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if strings.Contains(text, "file") {
			return // it might name any file of this machine
		}
		if _, err := declared.Parse("f", text, ""); err != nil && !errors.Is(err, declared.ErrInvalid) {
			t.Error(err)
		}
	})
}
