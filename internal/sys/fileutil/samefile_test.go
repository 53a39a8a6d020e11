package fileutil

import (
	"errors"
	"os"
	"testing"
)

func TestOnlyAHardLinkIsTheSameFile(t *testing.T) {
	t.Chdir(t.TempDir())
	err := errors.Join(
		os.WriteFile("file", []byte("data"), 0o600),
		os.WriteFile("copy", []byte("data"), 0o600),
		os.Link("file", "hard"),
		os.Symlink("file", "symbolic"),
	)
	if err != nil {
		t.Fatal(err)
	}

	cases := map[string]bool{"./file": true, "hard": true, "symbolic": false, "copy": false, "missing": false}
	for name, want := range cases {
		if got := IsSameFile("file", name); got != want {
			t.Errorf("for %s, IsSameFile gives %v", name, got)
		}
	}
}
