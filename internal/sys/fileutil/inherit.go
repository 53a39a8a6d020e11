package fileutil

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// What root creates through this file gets the user and the group of the directory that it is
// created in. Otherwise a service could not read the certificate or the restored data that root has
// put into its directory. For every other user, these functions are those of package os.
//
// That user may rename and link things in the directory meanwhile. So these rules hold:
//   - Only a file that the call has created is given away, and through its open descriptor.
//   - It is created through the descriptor of the directory whose owner it gets.
//   - Nothing is given away in a directory that anybody can write to, such as /tmp, nor below an
//     entry that another user has put there. That user may only have guessed the name.

// maxLinks bounds the symbolic links that are followed in one path, as the kernel does.
const maxLinks = 40

// OpenFile is os.OpenFile, but a file that root creates gets the owner of its directory.
func OpenFile(path string, flag int, mode fs.FileMode) (*os.File, error) {
	if flag&os.O_CREATE == 0 {
		return os.OpenFile(path, flag, mode)
	}
	dir, name := openForeignDir(path)
	if dir == nil {
		return os.OpenFile(path, flag, mode)
	}
	defer dir.Close()

	f, err := dir.OpenFile(name, flag|os.O_EXCL, mode)
	if errors.Is(err, fs.ErrExist) && flag&os.O_EXCL == 0 {
		return os.OpenFile(path, flag, mode)
	}
	if err != nil {
		return nil, withPath(err, "open", path)
	}
	if err := dir.give(f); err != nil {
		return nil, errors.Join(err, f.Close(), dir.Remove(name))
	}
	return f, nil
}

// CreateTemp creates a file in dir, mode 0600, whose name is prefix and a random number. Its owner
// is as with OpenFile.
func CreateTemp(dir, prefix string) (*os.File, error) {
	for {
		path := filepath.Join(dir, prefix+strconv.FormatUint(uint64(rand.Uint32()), 10))
		f, err := OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
}

// Mkdir is os.Mkdir with mode 0700, but a directory that root creates gets the owner of its parent.
func Mkdir(path string) error {
	parent, name := openForeignDir(path)
	if parent == nil {
		return os.Mkdir(path, 0o700)
	}
	defer parent.Close()
	if err := parent.Mkdir(name, 0o700); err != nil {
		return withPath(err, "mkdir", path)
	}
	return parent.giveNewDir(name)
}

// MkdirAll is like os.MkdirAll with mode 0700. Each owner is as with Mkdir.
func MkdirAll(path string) error {
	_, err := os.Stat(path)
	if parent, _ := split(path); errors.Is(err, fs.ErrNotExist) && parent != path {
		if err := MkdirAll(parent); err != nil {
			return err
		}
		if err := Mkdir(path); !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return os.MkdirAll(path, 0o700) // it exists, and this says whether it is a directory
}

// CheckOwner fails if this process is root, and the file at path has another user than its
// directory. It is for a caller that must not go on if root could not give a file away.
func CheckOwner(path string) error {
	if os.Geteuid() != 0 {
		return nil
	}
	file, errFile := os.Lstat(path)
	dir, errDir := os.Stat(filepath.Dir(path))
	if err := errors.Join(errFile, errDir); err != nil {
		return err
	}
	if user := ownerOf(dir).user; ownerOf(file).user != user {
		return fmt.Errorf("%s could not be given to user %d, who owns its directory: run this as that user", path, user)
	}
	return nil
}

// foreignDir is an open directory whose owner gets what root creates in it.
type foreignDir struct {
	*os.Root
	owner account
}

// openForeignDir opens the directory of path, and returns the last element of path. The directory
// is nil if nothing is to be given away there, or if it cannot be opened. The caller then uses
// package os, which reports any error.
func openForeignDir(path string) (_ *foreignDir, name string) {
	if os.Geteuid() != 0 {
		return nil, ""
	}
	dir, name := split(path)
	info, err := os.Stat(dir)
	if err != nil || ownerOf(info).user <= 0 || isPublic(info) {
		return nil, ""
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, ""
	}
	if opened, err := root.Stat("."); err != nil || !os.SameFile(info, opened) || !isPrivatePath(dir, info) {
		_ = root.Close() // it was only read
		return nil, ""
	}
	return &foreignDir{root, ownerOf(info)}, name
}

// give hands f to the directory's owner. If root may not do that, f stays root's: a container may
// lack the capability or the user, and a file system may have no owners.
func (d *foreignDir) give(f *os.File) error {
	err := f.Chown(d.owner.user, d.owner.group)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// giveNewDir gives away the directory that was just created as name. No call both creates and opens
// a directory, so something else may have that name by now. It is given away only if it is empty,
// and no link: the owner could have made such a directory too.
func (d *foreignDir) giveNewDir(name string) error {
	entry, err := d.Lstat(name)
	if err != nil {
		return err
	}
	f, err := d.OpenFile(name, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer f.Close()

	opened, err := f.Stat()
	if err != nil {
		return err
	}
	if _, err := f.Readdirnames(1); err != io.EOF || !os.SameFile(entry, opened) {
		return fmt.Errorf("%s was changed while it was created", f.Name())
	}
	return d.give(f)
}

// isPublic reports whether anybody can create entries in a directory.
func isPublic(dir fs.FileInfo) bool { return dir.Mode().Perm()&0o002 != 0 }

// isPrivatePath reports whether path leads to dir without passing an entry that a user other than
// root has in a public directory.
func isPrivatePath(path string, dir fs.FileInfo) bool {
	links := maxLinks
	if MakeAbs(&path) != nil || !hasPrivateEntries(filepath.Clean(path), &links) {
		return false
	}
	found, err := os.Stat(filepath.Clean(path))
	return err == nil && os.SameFile(found, dir)
}

// hasPrivateEntries checks each element of a clean and absolute path for isPrivatePath, and the
// targets of those that are links. links is how many more it may follow.
func hasPrivateEntries(path string, links *int) bool {
	for parent := filepath.Dir(path); parent != path; path, parent = parent, filepath.Dir(parent) {
		entry, errEntry := os.Lstat(path)
		above, errAbove := os.Stat(parent)
		if errEntry != nil || errAbove != nil || isPublic(above) && ownerOf(entry).user != 0 {
			return false
		}
		if entry.Mode().Type() != fs.ModeSymlink {
			continue
		}

		*links--
		target, errTarget := os.Readlink(path)
		base, errBase := filepath.EvalSymlinks(parent)
		if !filepath.IsAbs(target) {
			target = filepath.Join(base, target)
		}
		if errTarget != nil || errBase != nil || *links < 0 || !hasPrivateEntries(filepath.Clean(target), links) {
			return false
		}
	}
	return true
}

// split returns the directory and the last element of path. Unlike filepath.Dir it leaves ".."
// alone, whose meaning depends on links.
func split(path string) (dir, name string) {
	for len(path) > 1 && os.IsPathSeparator(path[len(path)-1]) {
		path = path[:len(path)-1]
	}
	dir, name = filepath.Split(path)
	if dir == "" {
		return ".", name
	}
	return dir, name
}

// withPath words an error of os.Root as package os would, with the whole path.
func withPath(err error, op, path string) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: op, Path: path, Err: e.Err}
	}
	return err
}
