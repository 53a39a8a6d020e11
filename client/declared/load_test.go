package declared_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/client/declared"
	"flotilla/client/protocol"
)

func TestFilesAndDirectoriesAreOneDescription(t *testing.T) {
	t.Chdir(t.TempDir())
	keyspace := func(name string) string { return "keyspaces: [name: " + name + "]" }
	// too complex, so it is not parsed, which would take long
	half := strings.Repeat(",", declared.MaxBytes/2+1)
	for path, text := range map[string]string{
		"git/b.YML":         keyspace("b"),
		"git/a.yaml":        "keyspaces: [{name: a, trust: [file: ca.crt]}]",
		"git/c.json":        `{"keyspaces": [{"name": "c"}]}`,
		"git/ca.crt":        pemOf(newCA(t, "a")),
		"git/README.md":     "{",
		"git/a.yaml~":       "{",
		"git/.hidden.yaml":  "{",
		"git/old/d.yaml":    keyspace("d"),
		"git/certs/x.crt":   "",
		"map/..2030/m.yaml": keyspace("m"),
		"twice.yaml":        "\n" + keyspace("b"),
		"empty/notes.txt":   "",
		"binary/x.json":     "\x00\x01",
		"set/1.yaml":        "cluster: {settings: {balance: load}}",
		"set/2.yaml":        "cluster: {settings: {balance: count}}",
		"broken/ok.yaml":    keyspace("o"),
		"large/1.yaml":      half,
		"large/2.yaml":      half,
	} {
		check(t, os.MkdirAll(filepath.Dir(path), 0o700))
		check(t, os.WriteFile(path, []byte(text), 0o600))
	}

	for link, target := range map[string]string{
		"map/..data":    "..2030",
		"map/m.yaml":    "..data/m.yaml",
		"link":          "map",
		"broken/x.yaml": "gone",
	} {
		check(t, os.Symlink(target, link))
	}

	for paths, want := range map[string]string{
		"git":                         "[a b c] [the subdirectory git/old was not read",
		"git git/old - - ./git/b.YML": "[a b c d piped] []",
		"link map map/..data":         "[m] []",
		"git twice.yaml":              "twice.yaml:2: keyspace b is already declared in git/b.YML:1",
		"set":                         `set/2.yaml:1: "balance" is already set in set/1.yaml:1`,
		"git empty":                   "empty: the directory has no file",
		"binary":                      "binary/x.json: it has NUL bytes",
		"broken":                      "broken/x.yaml: no such file",
		"missing":                     "missing: no such file",
		"large":                       "large/2.yaml: with this one, the files have more than 16MiB",
	} {
		f, warnings, err := declared.Load(strings.Fields(paths), strings.NewReader(keyspace("piped")))
		var names []string
		for _, k := range f.Keyspaces {
			names = append(names, k.Name)
		}
		got := fmt.Sprint(names, warnings)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, want) || errors.Is(err, declared.ErrInvalid) == strings.HasPrefix(want, "[") {
			t.Errorf("%s: got %s, want %s", paths, got, want)
		}
	}
}

func TestMoreKeyspacesThanAnyClusterHasAreRefusedAtOnce(t *testing.T) {
	var text strings.Builder
	for i := range protocol.MaxGroups + 1 {
		fmt.Fprintf(&text, "- name: k%d\n", i)
	}
	_, err := declared.Parse("f", "keyspaces:\n"+text.String(), "")
	if err == nil || !strings.Contains(err.Error(), "no cluster can have") {
		t.Errorf("got %v", err)
	}
}
