package source_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/link/source"
)

// readUnprivileged reads credentials without root's right to open every file.
func readUnprivileged(dir string) error {
	const nobody = 65534
	result := make(chan error)
	go func() {
		// The thread is never unlocked, so it ends with the goroutine, and its user with it.
		runtime.LockOSThread()
		_ = syscall.Setfsuid(nobody) // It has no effect for any user but root.
		_, err := source.ReadIdentity(dir)
		result <- err
	}()
	return <-result
}

func TestUnreadableCredentialsAreNamedByAPathThatExists(t *testing.T) {
	dir := t.TempDir()
	testenv.Must(t, os.Chmod(filepath.Dir(dir), 0o755))
	testenv.Must(t, os.WriteFile(filepath.Join(dir, "user"), []byte("root"), 0o000))
	defer func() { testenv.NoError(t, os.Chmod(dir, 0o700)) }()

	for mode, want := range map[fs.FileMode]string{0o000: dir + ":", 0o755: dir + "/user:"} {
		testenv.Must(t, os.Chmod(dir, mode))
		err := readUnprivileged(dir)
		if !errors.Is(err, fs.ErrPermission) || !strings.Contains(err.Error(), want) {
			t.Errorf("a directory with the mode %v: %v, want %q", mode, err, want)
		}
	}
}
