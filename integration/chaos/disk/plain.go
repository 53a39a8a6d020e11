package disk

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// plain is the path of an ordinary directory in which a Disk keeps its files. It implements the
// interface store, through which the Disk lists, edits, wipes and copies them. The paths of files
// are relative to that directory.
type plain string

func gone(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// each visits all files and directories below p. It skips any that a running process removes
// meanwhile.
func (p plain) each(visit func(path string, info fs.FileInfo) error) error {
	return fs.WalkDir(os.DirFS(string(p)), ".", func(path string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		if err == nil {
			err = visit(path, info)
		}
		if gone(err) && path != "." {
			return nil
		}
		return err
	})
}

// list returns the paths of the regular files that are not empty.
func (p plain) list() (paths []string, err error) {
	err = p.each(func(path string, info fs.FileInfo) error {
		if info.Mode().IsRegular() && info.Size() > 0 {
			paths = append(paths, path)
		}
		return nil
	})
	return paths, err
}

// edit opens the file at path, and calls change with the file and its size.
func (p plain) edit(path string, change func(rawFile, int64) error) error {
	f, err := os.OpenFile(filepath.Join(string(p), path), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		err = change(f, info.Size())
	}
	return errors.Join(err, f.Close())
}

func (p plain) wipe() error {
	entries, err := os.ReadDir(string(p))
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(string(p), entry.Name())))
	}
	return err
}

// copyTo copies all files and directories below p into dir. It does not use os.CopyFS, which would
// lose their permissions. Those matter, because flotilla refuses private keys that others can read.
func (p plain) copyTo(dir string) error {
	return p.each(func(path string, info fs.FileInfo) error {
		target := filepath.Join(dir, path)
		if info.IsDir() {
			return os.MkdirAll(target, info.Mode().Perm())
		}
		from, err := os.Open(filepath.Join(string(p), path))
		if err != nil {
			return err
		}
		defer from.Close()
		to, err := os.OpenFile(target, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
		if err != nil {
			return err
		}
		_, err = to.ReadFrom(from)
		return errors.Join(err, to.Close(), os.Chtimes(target, info.ModTime(), info.ModTime()))
	})
}
