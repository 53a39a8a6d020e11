package fileutil

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestPinInALinkedDirectory(t *testing.T) {
	root, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	target := filepath.Join(root, "releases", "1")
	link := filepath.Join(root, "current")
	if err := errors.Join(os.MkdirAll(target, 0o700), os.Symlink(target, link)); err != nil {
		t.Fatal(err)
	}
	t.Chdir(link)
	for path, want := range map[string]string{"": "", link: link, "../data": filepath.Join(root, "releases", "data")} {
		if err := MakeAbs(&path); err != nil || path != want {
			t.Errorf("got %q, %v; want %q", path, err, want)
		}
	}
}
