package snapshotstream

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestRenameCrossesVolumes(t *testing.T) {
	other, err := os.MkdirTemp("/dev/shm", "flotilla-test")
	testenv.Require(t, err == nil, "a second volume: %v", err)
	defer os.RemoveAll(other)
	t.Setenv("TMPDIR", "/tmp") // TestMain may have chosen the volume of other
	from := filepath.Join(other, "received")
	to := filepath.Join(t.TempDir(), "stored")
	must(t, os.WriteFile(from, []byte("state"), 0o600))
	err = os.Link(from, to)
	testenv.Require(t, errors.Is(err, syscall.EXDEV), "a second volume: %v", err)
	must(t, (osFiles{}).Rename(from, to))
	stored, _ := os.ReadFile(to)
	beside, _ := os.ReadDir(filepath.Dir(to))
	_, err = os.Stat(from)
	if string(stored) != "state" || len(beside) != 1 || !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%q is stored among %v, and of the original: %v", stored, beside, err)
	}
}
