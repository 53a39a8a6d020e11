package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/sys/fileutil"
)

// These are the names of the files in the store's directory. The log is divided into numbered
// segments. Segment 7, for example, consists of the bbolt file g-000007.db and the journal
// g-000007.journal, which receives commits before bbolt does.
//
// A new bbolt file has tmpSuffix while it is being created. A name with badSuffix is a hard link
// that preserves a file for manual recovery, after a group has lost data (setaside.go). The lock
// file keeps a second process from using the directory.
const (
	lockName      = "lock"
	segmentPrefix = "g-"
	segmentSuffix = ".db"
	tmpSuffix     = ".tmp"
	badSuffix     = ".bad"

	journalSuffix = ".journal"
)

func segmentName(num uint32) string {
	return fmt.Sprintf("%s%06d%s", segmentPrefix, num, segmentSuffix)
}

// journalPath returns the path of the journal that belongs to the bbolt file at path.
func journalPath(path string) string {
	return strings.TrimSuffix(path, segmentSuffix) + journalSuffix
}

// segmentNumber returns the number in a file name, and reports whether the name is one that
// segmentName produces.
func segmentNumber(name string) (uint32, bool) {
	digits := strings.TrimSuffix(strings.TrimPrefix(name, segmentPrefix), segmentSuffix)
	n, err := strconv.ParseUint(digits, 10, 32)
	return uint32(n), err == nil && n > 0 && segmentName(uint32(n)) == name
}

// fileSystem is the store's access to its directory. Tests substitute one that loses unsynced
// changes.
type fileSystem interface {
	// open opens or creates a file, mode 0600.
	open(path string, flag int) (*os.File, error)
	rename(from, to string) error
	// link makes a hard link. It is no error if to is that link already.
	link(from, to string) error
	remove(path string) error
	// resync reads n bytes at off, writes them back unchanged, and syncs the file. That also makes
	// the writes of earlier processes durable. The bytes are written again because Linux marks
	// pages as clean after a failed sync, so that a further sync alone would skip them.
	resync(path string, off, n int64) error
	// syncDir makes the directory's entries durable: a rename without it may not survive a
	// power cut.
	syncDir(dir string) error
	list(dir string) ([]string, error)
	// syncData makes the data written to the journal file f durable.
	syncData(f *os.File) error
	// commit commits a bbolt transaction, which syncs its file.
	commit(tx *bolt.Tx) error
}

// osFiles is the real file system.
type osFiles struct{}

func (osFiles) open(path string, flag int) (*os.File, error) {
	return fileutil.OpenFile(path, flag, 0o600)
}
func (osFiles) rename(from, to string) error { return os.Rename(from, to) }
func (osFiles) remove(path string) error     { return os.Remove(path) }
func (osFiles) syncData(f *os.File) error    { return syncData(f) }
func (osFiles) commit(tx *bolt.Tx) error     { return tx.Commit() }

func (osFiles) link(from, to string) error {
	err := os.Link(from, to)
	if errors.Is(err, os.ErrExist) && fileutil.IsSameFile(from, to) {
		return nil
	}
	return err
}

func (osFiles) resync(path string, off, n int64) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	page := make([]byte, n)
	_, err = f.ReadAt(page, off)
	if err == nil {
		_, err = f.WriteAt(page, off)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

func (osFiles) syncDir(dir string) error { return fileutil.SyncDir(dir) }

func (osFiles) list(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	names := make([]string, 0, len(entries))
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// removeIfExists removes the file at path. It is no error if there is none.
func removeIfExists(fs fileSystem, path string) error {
	if err := fs.remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove leftover: %w", err)
	}
	return nil
}

// MakeDir is like os.MkdirAll with mode 0700, but syncs the parent of each new directory. Otherwise
// a power cut could lose the directory together with the synced files in it.
func MakeDir(dir string) error { return makeDir(osFiles{}, dir) }

// makeDir is MakeDir on fs.
func makeDir(fs fileSystem, dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	parent := filepath.Dir(dir)
	if err := makeDir(fs, parent); err != nil {
		return err
	}
	if err := fileutil.Mkdir(dir); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return fs.syncDir(parent)
}

// lockDir opens the lock file with flags and locks it, waiting up to timeout. how is
// syscall.LOCK_EX or LOCK_SH.
func lockDir(dir string, how, flags int, timeout time.Duration) (*os.File, error) {
	path := filepath.Join(dir, lockName)
	f, err := fileutil.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open lock file: %w", err)
	}

	deadline := time.NewTimer(timeout)
	defer deadline.Stop()
	poll := time.NewTicker(lockPoll)
	defer poll.Stop()

	for {
		err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
		switch {
		case err == nil:
			return f, nil
		case !errors.Is(err, syscall.EWOULDBLOCK) && !errors.Is(err, syscall.EINTR):
			return nil, errors.Join(fmt.Errorf("lock %s: %w", path, err), f.Close())
		}
		select {
		case <-poll.C:
		case <-deadline.C:
			return nil, errors.Join(fmt.Errorf("%w: %s is locked", ErrInUse, path), f.Close())
		}
	}
}
