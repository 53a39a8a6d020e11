package catalog

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// A damaged catalog would otherwise be reported as in use, by a process that has nothing to do
// with it.
func TestLockOnAnotherVolumeIsNotOurs(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "catalog.db"))
	must(t, err)
	defer f.Close()
	file, err := f.Stat()
	must(t, err)
	// This process has the file open, and its parent has not.
	for holder, want := range map[int]int{os.Getppid(): 0, os.Getpid(): os.Getpid()} {
		locks := fmt.Sprintf("1: FLOCK  ADVISORY  WRITE %d fff:fff:%d 0 EOF\n",
			holder, file.Sys().(*syscall.Stat_t).Ino)
		if got := holderIn(strings.NewReader(locks), file); got != want {
			t.Errorf("got process %d, want %d, in %s", got, want, locks)
		}
	}
}
