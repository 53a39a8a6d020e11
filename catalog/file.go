package catalog

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/assert"
	"flotilla/raft/logstore/boltfile"
)

// This file creates and opens the catalog's file, which is a bbolt database. bbolt trusts its file,
// and can crash the process or silently lose a transaction if the file is damaged. So
// checkMetaPagesAndLength examines the file before bbolt maps it into memory, and catchPanics turns
// a crash inside bbolt into a CorruptionError.
//
// tmpInfix is part of the name of a temporary file that is to become the catalog's file.
const tmpInfix = ".new-"

// createFile creates an empty catalog at path, unless a file exists there. It writes the whole
// catalog under a temporary name, and then links it to path. So no crash leaves half a file, and
// concurrent calls are harmless.
func createFile(path string, format uint64) error {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return err // nil if the file exists
	}
	dir := filepath.Dir(path)
	f, err := fileutil.CreateTemp(dir, filepath.Base(path)+tmpInfix)
	if err != nil {
		return err
	}

	tmp := f.Name()
	defer os.Remove(tmp)
	if err := f.Close(); err != nil {
		return err
	}

	db, err := bbolt.Open(tmp, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return err
	}

	empty := stateRecords(&View{Format: format})
	err = db.Update(func(tx *bbolt.Tx) error { return empty.store(tx, nil) })
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	if err := os.Link(tmp, path); err != nil {
		// If path exists by now, a concurrent call has created it, and that file will do.
		if _, statErr := os.Lstat(path); statErr != nil {
			return explainLinkError(dir, err)
		}
	}
	return fileutil.SyncDir(dir)
}

// explainLinkError names the cause if err says that the file system of dir has no hard links.
func explainLinkError(dir string, err error) error {
	if errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported) {
		cause := fmt.Errorf("%w: a data directory needs a file system with hard links", errors.Unwrap(err))
		return &fs.PathError{Op: "link in", Path: dir, Err: cause}
	}
	return err
}

// removeTempFiles removes the temporary files of interrupted createFile calls. The caller holds the
// lock on the file at path.
func removeTempFiles(path string) error {
	// Keep the directory out of the glob pattern, because its name may contain characters such as
	// *.
	dir := filepath.Dir(path)
	found, err := fs.Glob(os.DirFS(dir), filepath.Base(path)+tmpInfix+"*")
	for _, name := range found {
		removeErr := os.Remove(filepath.Join(dir, name))
		if removeErr != nil && !errors.Is(removeErr, fs.ErrNotExist) {
			err = errors.Join(err, removeErr)
		}
	}
	return err
}

// openMode says whether a file is opened for writing or only for reading.
type openMode int

const (
	forWriting openMode = iota
	forReading
)

// openFile opens the bbolt file at path, which must exist. It waits up to timeout for the file's
// lock. Besides the database, it returns the os.File that bbolt uses, which closeWithoutBolt needs.
func openFile(path string, timeout time.Duration, a openMode) (db *bbolt.DB, file *os.File, err error) {
	opts := &bbolt.Options{
		Timeout: timeout, ReadOnly: a == forReading,
		OpenFile: func(name string, flag int, _ os.FileMode) (*os.File, error) {
			f, err := os.OpenFile(name, flag&^os.O_CREATE, 0)
			if err != nil {
				return nil, err
			}
			if err := checkMetaPagesAndLength(f); err != nil {
				return nil, errors.Join(err, f.Close())
			}
			file = f
			return f, nil
		},
	}
	err = catchPanics(func() (err error) {
		db, err = bbolt.Open(path, 0o600, opts)
		return err
	})
	if err == nil {
		return db, file, nil
	}

	var corrupt *CorruptionError
	switch {
	case file != nil && errors.As(err, &corrupt): // bbolt has panicked and has closed nothing
		return nil, nil, errors.Join(corrupt, closeWithoutBolt(file))
	case errors.Is(err, bbolterrors.ErrTimeout):
		// Another process holds the lock on the file. holderOf returns its id, or 0 if that is
		// unknown.
		return nil, nil, &InUseError{Path: path, PID: holderOf(path)}
	case errors.As(err, &corrupt):
		// checkMetaPagesAndLength has refused the file. It ran before the lock was taken, so it may
		// only have seen another process's write in progress. If a process holds the lock, report
		// that instead of damage.
		if pid := holderOf(path); pid != 0 {
			return nil, nil, &InUseError{Path: path, PID: pid}
		}
		return nil, nil, corrupt
	case errors.Is(err, bbolterrors.ErrInvalid), errors.Is(err, bbolterrors.ErrChecksum),
		errors.Is(err, bbolterrors.ErrVersionMismatch):
		return nil, nil, &CorruptionError{Reason: "it is not a bbolt file", Cause: err}
	}
	return nil, nil, err
}

// closeWithoutBolt unlocks and closes the file of a database in which bbolt has panicked. bbolt may
// still hold its mutexes then, so its own Close would wait forever. The file stays mapped into
// memory until the process ends.
func closeWithoutBolt(file *os.File) error { return errors.Join(unlock(file), file.Close()) }

// catchPanics runs f, which may read damaged pages. When bbolt trusts a flipped bit, it panics or
// touches memory outside its mapping. catchPanics turns both into a CorruptionError, so that the
// process survives.
func catchPanics(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch p := recover().(type) {
		case nil:
		case *assert.Violation:
			panic(p) // a failed assertion is our bug, not damage to the file
		default:
			err = &CorruptionError{Reason: fmt.Sprintf("its pages are invalid: %v", p)}
		}
	}()
	return f()
}

// A bbolt file begins with two meta pages, which describe its last two transactions. Each gives the
// size and the number of the file's pages. The page size is that of the machine that created the
// file, so any size within these bounds is accepted.
const (
	metaPageCount = 2
	minPageSize   = 1 << 10
	maxPageSize   = 64 << 10
)

// checkMetaPagesAndLength checks that f has as many pages as its meta pages declare, because
// touching a missing page of a mapped file kills the process with SIGBUS. It also refuses an empty
// file, which bbolt would initialise as a new database.
//
// Both meta pages must be valid. If one is damaged, bbolt uses the other, and may so silently undo
// the last transaction. This rule refuses no file that a crash has left, because the content of a
// meta page lies within one sector, which a disk writes whole.
func checkMetaPagesAndLength(f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return &CorruptionError{Reason: "it is not a regular file"}
	}
	if info.Size() > maxFileBytes {
		return &CorruptionError{Reason: fmt.Sprintf("it has %d bytes, %d at most", info.Size(), int64(maxFileBytes))}
	}

	var pageSize, needed int64
	for i := range int64(metaPageCount) {
		// The first meta page is at offset 0, and tells the page size by which the second is found.
		m, err := boltfile.ReadMeta(f, i*pageSize)
		if errors.Is(err, io.EOF) {
			return &CorruptionError{
				Reason: fmt.Sprintf("it has %d bytes and is cut off before meta page %d ends", info.Size(), i),
			}
		}
		if errors.Is(err, boltfile.ErrBadMeta) {
			return damagedMetaPage(i, err)
		}
		if err != nil {
			return err
		}
		if m.PageSize < minPageSize || m.PageSize > maxPageSize || m.Pages > maxFileBytes/minPageSize {
			return damagedMetaPage(i, fmt.Errorf("%d pages of %d bytes", m.Pages, m.PageSize))
		}
		if i > 0 && m.PageSize != pageSize {
			return damagedMetaPage(i, nil)
		}
		pageSize = m.PageSize
		needed = max(needed, int64(m.Pages))
	}
	return checkPagesReadable(f, needed, pageSize)
}

func damagedMetaPage(number int64, cause error) error {
	return &CorruptionError{Reason: fmt.Sprintf("meta page %d is damaged", number), Cause: cause}
}

// checkPagesReadable checks that f has the needed number of pages, and that they can be read.
func checkPagesReadable(f *os.File, needed, pageSize int64) error {
	// Stat again: another process may have grown the file and then written a meta page.
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if needed > maxFileBytes/pageSize || info.Size() < needed*pageSize {
		return &CorruptionError{
			Reason: fmt.Sprintf("it has %d bytes, but its meta pages declare %d pages of %d",
				info.Size(), needed, pageSize),
		}
	}
	// Read the whole file once, so that an I/O error is reported as such. bbolt reads through a
	// mapping, where it would look like a damaged page.
	_, err = io.Copy(io.Discard, io.NewSectionReader(f, 0, needed*pageSize))
	return err
}
