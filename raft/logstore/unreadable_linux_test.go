package logstore_test

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/logstore/boltfile"
)

// A read that the disk fails says nothing of the data. Neither a scrub nor a reader may call it
// damage, for which the node would give up its replicas.
func TestFailedReadIsNoDamage(t *testing.T) {
	for name, fail := range map[string]func(*testing.T, *logstore.Store) (heal func()){
		"meta pages": failMetaPages,
		"mapping":    failMapping,
	} {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, logstore.Options{Dir: t.TempDir(), ReserveBytes: -1})
			mustCommit(t, s, newGroup(1), appendEntry(1, 1, 100))
			mustCommit(t, s, appendEntry(1, 2, 100))
			s.Flush(t)

			heal := fail(t, s)
			result, scrubErr := s.Scrub(t.Context(), unpaced)
			readErr := checkEntries(s, 1, 1, 2)
			heal()
			for _, err := range []error{scrubErr, readErr} {
				if !errors.As(err, new(syscall.Errno)) || errors.As(err, new(*logstore.CorruptionError)) {
					t.Errorf("got %v, want an I/O error", err)
				}
			}
			if len(result.Damaged) > 0 || result.Renewed {
				t.Errorf("the scrub found damage: %+v", result)
			}
			if err := checkEntries(s, 1, 1, 2); err != nil {
				t.Errorf("with a disk that works again: %v", err)
			}
		})
	}
}

// failMetaPages puts a directory, which cannot be read, in the place of the descriptor through
// which the meta pages are checked.
func failMetaPages(t *testing.T, s *logstore.Store) (heal func()) {
	dir, err := os.Open(t.TempDir())
	must(t, err)
	restore := s.SwapMetaFile(dir)
	return func() {
		restore()
		dir.Close()
	}
}

// failMapping makes all pages of bbolt's mapping fault but the two meta pages, as the kernel does
// when it cannot read them.
func failMapping(t *testing.T, s *logstore.Store) (heal func()) {
	info, err := os.Stat(s.ActivePath())
	must(t, err)
	const meta = 2 * boltfile.PageSize
	testenv.Require(t, os.Getpagesize() <= meta, "pages of memory that are no larger than the meta pages")
	protect := func(access uintptr) {
		start := logstore.ActiveDB(s).Info().Data + meta
		_, _, errno := syscall.Syscall(syscall.SYS_MPROTECT, start, uintptr(info.Size()-meta), access)
		if errno != 0 {
			t.Fatal(errno)
		}
	}
	protect(syscall.PROT_NONE)
	return func() { protect(syscall.PROT_READ) }
}
