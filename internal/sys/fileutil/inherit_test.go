package fileutil_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/testutil/testenv"
)

type account struct{ user, group int }

var (
	service   = account{4001, 4002}
	superuser = account{0, os.Getegid()}
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// withServiceDir makes a working directory of root's that has the service's directory "data".
func withServiceDir(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.Mkdir("data", 0o700))
	err := os.Chown("data", service.user, service.group)
	testenv.Require(t, err == nil, "root, to give files away: %v", err)
}

func wantOwner(t *testing.T, want account, paths ...string) {
	t.Helper()
	for _, path := range paths {
		info, err := os.Stat(path)
		must(t, err)
		stat := info.Sys().(*syscall.Stat_t)
		if got := (account{int(stat.Uid), int(stat.Gid)}); got != want {
			t.Errorf("%s belongs to %v, want %v", path, got, want)
		}
	}
}

func TestWhatRootCreatesKeepsTheOwnerOfItsDirectory(t *testing.T) {
	withServiceDir(t)
	must(t, os.Symlink("data", "link"))
	must(t, fileutil.MkdirAll("data/a/b/"), fileutil.MkdirAll("data/a"), fileutil.MkdirAll("own/a"))
	must(t, fileutil.WriteAtomic("data/a/b/state", nil))
	must(t, fileutil.WriteAtomicMode("link/key", nil, 0o600), fileutil.WriteAtomic("own/a/key", nil))
	saved, err := fileutil.CreatePending("data/saved", false)
	must(t, err)
	must(t, saved.Commit(), fileutil.WriteOwn("data/private", nil), fileutil.CheckOwner("data/saved"))

	wantOwner(t, service, "data/a", "data/a/b", "data/a/b/state", "data/key", "data/saved")
	wantOwner(t, superuser, "own/a", "own/a/key", "data/private")
	if fileutil.CheckOwner("data/private") == nil {
		t.Error("a file of root's passes for the service's")
	}
	if err := fileutil.Mkdir("data/a"); !errors.Is(err, fs.ErrExist) {
		t.Errorf("making a directory again: %v", err)
	}
	if fileutil.MkdirAll("data/key") == nil {
		t.Error("a file passes for a directory")
	}
}

func TestRootGivesAwayNothingThatExisted(t *testing.T) {
	withServiceDir(t)
	must(t, os.WriteFile("secret", nil, 0o600))
	must(t, os.Mkdir("data/full", 0o700), os.WriteFile("data/full/key", nil, 0o600))
	must(t, os.Symlink("../secret", "data/soft"), os.Link("secret", "data/hard"), os.Symlink("../new", "data/dangling"))
	for _, name := range []string{"soft", "hard", "dangling"} {
		f, err := fileutil.OpenFile(filepath.Join("data", name), os.O_WRONLY|os.O_CREATE, 0o600)
		must(t, err)
		must(t, f.Close())
	}
	must(t, fileutil.MkdirAll("data/full"))
	must(t, os.Mkdir("data/full/empty", 0o700), os.Symlink("full/empty", "data/swapped"))

	// These stand for a directory that was replaced right after it was made.
	for _, name := range []string{"full", "swapped", "hard"} {
		if fileutil.GiveNewDir("data/"+name) == nil {
			t.Errorf("%s passes for a new directory", name)
		}
	}
	wantOwner(t, superuser, "secret", "new", "data/full", "data/full/empty")
}

func TestRootGivesAwayNothingWhereAnybodyWrites(t *testing.T) {
	withServiceDir(t)
	must(t, os.Mkdir("tmp", 0o700), os.Chmod("tmp", 0o777|fs.ModeSticky))
	must(t, fileutil.Mkdir("data/open"), os.Chmod("data/open", 0o777))
	must(t, os.MkdirAll("tmp/guessed/below", 0o700), os.Symlink("../data", "tmp/link"), os.Symlink("tmp/link", "chain"))
	for _, path := range []string{"tmp/guessed", "tmp/guessed/below", "tmp/link"} {
		must(t, os.Lchown(path, service.user, service.group))
	}

	for _, dir := range []string{"tmp", "data/open", "tmp/guessed", "tmp/guessed/below", "tmp/link", "chain"} {
		must(t, fileutil.WriteAtomicMode(dir+"/key", nil, 0o600), fileutil.MkdirAll(dir+"/ca"))
		wantOwner(t, superuser, dir+"/key", dir+"/ca")
		must(t, os.Remove(dir+"/ca"))
	}
}
