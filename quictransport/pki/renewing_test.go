package pki

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// rewrite replaces a file's content, and dates the file by the test's clock.
func rewrite(t *testing.T, path string, data []byte) {
	if err := errors.Join(os.WriteFile(path, data, 0o600), os.Chtimes(path, time.Now(), time.Now())); err != nil {
		t.Error(err)
	}
}

// makeOld makes the files in dir look as if no renewal of them were under way.
func makeOld(t *testing.T, dir string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	check(t, err)
	past := time.Now().Add(-renewalTime)
	for _, file := range files {
		check(t, os.Chtimes(filepath.Join(dir, file.Name()), past, past))
	}
}

func readIn(t *testing.T, dir, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, name))
	check(t, err)
	return data
}

var loaders = map[string]func(dir string) error{
	"a node's": func(dir string) error {
		_, err := OpenNode(dir, "alpha", 1)
		return err
	},
	"a server's": func(dir string) error {
		_, err := OpenServerCertificate(filepath.Join(dir, NodeFile), filepath.Join(dir, NodeKeyFile))
		return err
	},
	"a client's": func(dir string) error {
		_, err := LoadClientCertificate(filepath.Join(dir, NodeFile), filepath.Join(dir, NodeKeyFile))
		return err
	},
}

func TestLoadWaitsForARenewal(t *testing.T) {
	for name, load := range loaders {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := newCA(t)
				dir, renewed := nodeDir(t, ca), nodeDir(t, ca)
				cert, key := readIn(t, renewed, NodeFile), readIn(t, renewed, NodeKeyFile)

				// A slow daemon empties the certificate, writes it, and only then writes the key.
				rewrite(t, filepath.Join(dir, NodeFile), nil)
				time.AfterFunc(510*time.Millisecond, func() { rewrite(t, filepath.Join(dir, NodeFile), cert) })
				time.AfterFunc(1010*time.Millisecond, func() { rewrite(t, filepath.Join(dir, NodeKeyFile), key) })
				check(t, load(dir))
			})
		})
	}
}

func TestLoadGivesUpOnFilesThatStayWrong(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := nodeDir(t, newCA(t))
		rewrite(t, filepath.Join(dir, NodeFile), nil)
		// By the second try the file is old, and nobody waits for it.
		for _, want := range []time.Duration{renewalTime, rereadPause} {
			began := time.Now()
			_, err := LoadNode(dir, "alpha", 1)
			if took := time.Since(began); !errors.Is(err, &Error{Fault: FaultMalformed}) || took != want {
				t.Errorf("got %v after %v, want a malformed file after %v", err, took, want)
			}
		}
	})
}
