package testenv

import (
	"bytes"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Golden fails the test unless written equals the bytes in testdata/golden/NAME.hex. Those files
// hold the bytes that released nodes write and read, so there is no flag that rewrites them. If the
// file is missing, Golden creates it and fails the test.
func Golden(t testing.TB, name string, written []byte) {
	t.Helper()
	path := filepath.Join("testdata", "golden", name+".hex")
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		var lines strings.Builder
		for rest := written; len(rest) > 0; rest = rest[min(len(rest), 64):] {
			lines.WriteString(hex.EncodeToString(rest[:min(len(rest), 64)]) + "\n")
		}
		err = errors.Join(os.MkdirAll(filepath.Dir(path), 0o750), os.WriteFile(path, []byte(lines.String()), 0o600))
		t.Errorf("%s was missing and is written now: check it and commit it (error: %v)", path, err)
		return
	}

	want, badHex := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err := errors.Join(err, badHex); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(written, want) {
		t.Errorf("%s is written as\n%x\nbut released nodes expect\n%x", name, written, want)
	}
}
