package fileutil

import (
	"errors"
	"os"
	"path/filepath"
)

// WriteAtomic replaces the file at path by data, with mode 0600. Content and name are durable when
// it returns nil. Calls for one path must not overlap: they share the temporary file path+".new".
func WriteAtomic(path string, data []byte) error {
	f, err := OpenFile(path+".new", os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	return replace(path, f, data)
}

// WriteAtomicMode is WriteAtomic with the given mode, for a directory that the caller has not
// locked. Each call has its own temporary file, so calls may overlap, but a crash can leave that
// file behind permanently.
func WriteAtomicMode(path string, data []byte, mode os.FileMode) error {
	return writeThrough(CreateTemp, path, data, mode)
}

// WriteOwn is like WriteAtomicMode with mode 0600, but the file always belongs to this process's
// user. The other functions may give a new file to the owner of its directory (see OpenFile).
func WriteOwn(path string, data []byte) error {
	return writeThrough(os.CreateTemp, path, data, 0o600)
}

// writeThrough replaces path by a temporary file that create makes beside it.
func writeThrough(create func(dir, prefix string) (*os.File, error), path string, data []byte, mode os.FileMode) error {
	f, err := create(filepath.Dir(path), filepath.Base(path)+".tmp")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name()) // finds nothing after the rename
	if err := f.Chmod(mode); err != nil {
		return errors.Join(err, f.Close())
	}
	return replace(path, f, data)
}

// replace fills and closes the temporary file f, and renames it to path.
func replace(path string, f *os.File, data []byte) error {
	_, err := f.Write(data)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir makes the names in dir durable.
func SyncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
