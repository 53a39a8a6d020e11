package fileutil_test

import (
	"errors"
	"io/fs"
	"os"
	"testing"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/testutil/testenv"
)

func TestAFileIsSavedWithoutHardLinks(t *testing.T) {
	t.Chdir(t.TempDir())
	testenv.WithoutHardLinks(t)
	saved, err := fileutil.CreatePending("saved", false)
	testenv.Must(t, err)
	testenv.Must(t, saved.Commit())
	_, err = os.Stat("saved")
	testenv.Must(t, err)

	late, err := fileutil.CreatePending("taken", false)
	testenv.Must(t, err)
	testenv.Must(t, os.WriteFile("taken", []byte("theirs"), 0o600))
	err = late.Commit()
	if text, _ := os.ReadFile("taken"); !errors.Is(err, fs.ErrExist) || string(text) != "theirs" {
		t.Errorf("a file that has appeared meanwhile has %q: %v", text, err)
	}
}
