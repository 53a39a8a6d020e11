package fileutil

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// pendingSuffix is appended to a PendingFile's path to make its temporary name. CreatePending
// removes any file of that name, possibly in a user's own directory, so the suffix contains
// "flotilla" to avoid hitting another program's file. The name is not random, so that saves which
// are killed again and again do not leave many files behind.
const pendingSuffix = ".flotilla-partial"

// PendingFile is a file that gets its final name only when it is complete. The caller writes to it,
// and then calls Commit or Abort. Until Commit its name is PATH.flotilla-partial. If the process
// dies, the next CreatePending for that path removes the leftover.
type PendingFile struct {
	*os.File
	path string
	// replace allows overwriting a file at path. ended is set by Commit and Abort.
	replace, ended bool
}

// CreatePending creates a PendingFile with mode 0600, whose final name will be path. If path exists
// and replace is not set, CreatePending or Commit fails with fs.ErrExist.
func CreatePending(path string, replace bool) (*PendingFile, error) {
	there, err := os.Lstat(path)
	switch {
	case err == nil && !replace:
		return nil, fmt.Errorf("save to %s: %w", path, fs.ErrExist)
	case err == nil && !replaceable(there.Mode()):
		return nil, &fs.PathError{
			Op:   "save to",
			Path: path,
			Err:  errors.New("neither a file nor a link: it is not replaced"),
		}
	}

	f := &PendingFile{path: path, replace: replace}
	if err := os.Remove(f.tmp()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("save to %s: %w", path, err)
	}

	f.File, err = OpenFile(f.tmp(), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, fmt.Errorf("save to %s: %w", path, err)
	}
	return f, nil
}

// replaceable reports whether a file of mode m may be replaced. A rename would destroy a device,
// pipe or socket, and fails on a directory.
func replaceable(m fs.FileMode) bool { return m.IsRegular() || m.Type() == fs.ModeSymlink }

func (f *PendingFile) tmp() string { return f.path + pendingSuffix }

// Commit durably gives the file its final name. After an error the new file is either absent or, if
// only the last steps failed, complete but perhaps not durable.
func (f *PendingFile) Commit() error {
	err := f.Sync()
	if err == nil {
		err = f.publish()
	}
	if err != nil {
		return errors.Join(fmt.Errorf("save to %s: %w", f.path, err), f.Abort())
	}
	f.ended = true
	if err := f.Close(); err != nil {
		return fmt.Errorf("save to %s: %w", f.path, err)
	}
	return nil
}

// publish gives the file its final name. Without replace it first checks that the name is still
// free. A hard link would do both in one step, but exFAT and mounted buckets have none.
func (f *PendingFile) publish() error {
	if !f.ours() {
		return fmt.Errorf("another process is saving to the same file, and has replaced %s", f.tmp())
	}
	if !f.replace {
		if _, err := os.Lstat(f.path); !errors.Is(err, fs.ErrNotExist) {
			return cmp.Or(err, fs.ErrExist)
		}
	}
	if err := os.Rename(f.tmp(), f.path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(f.path))
}

// ours reports whether the temporary name still refers to the open file. It does not if another
// process has called CreatePending for the same path.
func (f *PendingFile) ours() bool {
	mine, err := f.Stat()
	if err != nil {
		return false
	}
	there, err := os.Lstat(f.tmp())
	return err == nil && os.SameFile(mine, there)
}

// Abort throws the file away. After Commit it does nothing.
func (f *PendingFile) Abort() error {
	if f.ended {
		return nil
	}
	f.ended = true
	ours := f.ours()
	_ = f.Close() // the data is discarded anyway
	if !ours {
		return nil
	}
	return os.Remove(f.tmp())
}
