package testenv

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// GeneratedPage fails the test unless the page, a path from the module's root, has exactly this
// text below a line that says how it is made. With REWRITE_DOCS set it writes the page instead. The
// name of the test must contain "Reference", so that one command rewrites all pages.
func GeneratedPage(t testing.TB, page, text string) {
	t.Helper()
	const command = "REWRITE_DOCS=1 go test ./... -run Reference"
	path := filepath.Join(moduleRoot(t), page)
	text = "<!-- Generated from the code by: " + command + " -->\n\n" + strings.TrimSpace(text) + "\n"
	if os.Getenv("REWRITE_DOCS") != "" {
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatalf("%v; run %s", err, command)
	}

	got := append(strings.Split(string(stored), "\n"), "(the end)")
	want := append(strings.Split(text, "\n"), "(the end)")
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("%s:%d is out of date; run %s\npage: %s\ncode: %s", page, i+1, command, got[i], want[i])
		}
	}
}

// moduleRoot returns the nearest directory with a go.mod, from the test's own upwards.
func moduleRoot(t testing.TB) string {
	dir, err := os.Getwd()
	for ; err == nil && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
	}
	t.Fatalf("the test runs outside a module: %v", err)
	return ""
}
