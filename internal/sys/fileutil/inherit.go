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

// The functions in this file create files and directories as package os does, with one difference.
// If the process runs as root, what it creates is "given away": it gets the user and group of the
// directory in which it is created. Otherwise a service that runs as its own user could not read a
// certificate, or restored data, that root has put into its directory.
//
// The directory's owner can rename and link things in it at any time, and must not be able to trick
// root into giving away some other file. So these rules hold:
//   - Only a file that this very call has created is given away, and through its open descriptor
//     rather than by its name.
//   - The file is created through the open descriptor of the directory whose owner it gets.
//   - Nothing is given away in a public directory, which is one that anybody can write to, such as
//     /tmp. Nor is anything given away below an entry that a user other than root has in a public
//     directory. That user may have guessed the name that root would use, and created it first.

// maxLinks bounds the symbolic links that are followed in one path, as the kernel does.
const maxLinks = 40

// OpenFile is like os.OpenFile, but a file that root creates gets the owner of its directory.
func OpenFile(path string, flag int, mode fs.FileMode) (*os.File, error) {
	if flag&os.O_CREATE == 0 {
		return os.OpenFile(path, flag, mode)
	}
	dir, name := openForeignDir(path)
	if dir == nil {
		return os.OpenFile(path, flag, mode)
	}
	defer dir.Close()

	// O_EXCL proves that this call has created the file. If the file exists already, open it
	// normally, and leave its owner alone.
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

// CreateTemp creates a file in dir with mode 0600, whose name is prefix followed by a random
// number. It gets its owner as in OpenFile.
func CreateTemp(dir, prefix string) (*os.File, error) {
	for {
		path := filepath.Join(dir, prefix+strconv.FormatUint(uint64(rand.Uint32()), 10))
		f, err := OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
}

// Mkdir is like os.Mkdir with mode 0700, but a directory that root creates gets the owner of
// its parent.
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

// MkdirAll is like os.MkdirAll with mode 0700. Each new directory gets its owner as in Mkdir.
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
	return os.MkdirAll(path, 0o700) // path exists; this fails if it is no directory
}

// CheckOwner fails if this process is root, and the file at path belongs to another user than its
// directory does. It is for a caller that must not go on if root could not give a file away.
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

// foreignDir is an open directory that belongs to a user other than root. What root creates in it
// is given to owner.
type foreignDir struct {
	*os.Root
	owner account
}

// openForeignDir opens the directory that contains path, and returns it with the last element of
// path. It returns a nil directory if nothing is to be given away there, or if the directory cannot
// be opened. The caller then uses package os, which reports any error.
func openForeignDir(path string) (_ *foreignDir, name string) {
	if os.Geteuid() != 0 {
		return nil, ""
	}
	dir, name := split(path)
	info, err := os.Stat(dir)
	// User 0 is root itself, and -1 means that this system has no numeric owners.
	if err != nil || ownerOf(info).user <= 0 || isPublic(info) {
		return nil, ""
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return nil, ""
	}
	// Check that the opened directory is the one that was just examined, and that its path obeys
	// the last rule above.
	if opened, err := root.Stat("."); err != nil || !os.SameFile(info, opened) || !isPrivatePath(dir, info) {
		_ = root.Close() // nothing was written, so an error does not matter
		return nil, ""
	}
	return &foreignDir{root, ownerOf(info)}, name
}

// give makes the directory's owner the owner of f. If root is not able to do that, f stays root's,
// and that is no error. In a container, root may lack the capability or the user may not exist, and
// some file systems have no owners.
func (d *foreignDir) give(f *os.File) error {
	err := f.Chown(d.owner.user, d.owner.group)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// giveNewDir gives away the directory that was just created as name. No system call both creates
// and opens a directory, so something else may have been put under that name by now. Therefore the
// name must be an empty directory, and not a symbolic link. Giving that away is harmless even if it
// is not the new one, because the owner could have created an empty directory anyway.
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

// isPrivatePath reports whether path leads to dir, and passes no entry that lies in a public
// directory and belongs to a user other than root.
func isPrivatePath(path string, dir fs.FileInfo) bool {
	links := maxLinks
	if MakeAbs(&path) != nil || !hasPrivateEntries(filepath.Clean(path), &links) {
		return false
	}
	found, err := os.Stat(filepath.Clean(path))
	return err == nil && os.SameFile(found, dir)
}

// hasPrivateEntries does the check of isPrivatePath for each element of a clean and absolute path.
// If an element is a symbolic link, it also checks the link's target. *links is how many more links
// it may follow.
func hasPrivateEntries(path string, links *int) bool {
	for parent := filepath.Dir(path); parent != path; path, parent = parent, filepath.Dir(parent) {
		entry, errEntry := os.Lstat(path)
		above, errAbove := os.Stat(parent)
		if errEntry != nil || errAbove != nil || (isPublic(above) && ownerOf(entry).user != 0) {
			return false
		}
		isLink := entry.Mode().Type() == fs.ModeSymlink
		if isLink && !hasPrivateTarget(path, parent, links) {
			return false
		}
	}
	return true
}

// hasPrivateTarget follows the symbolic link at path, which lies in the directory parent, and calls
// hasPrivateEntries for its target. That uses up one of *links.
func hasPrivateTarget(path, parent string, links *int) bool {
	*links--
	target, errTarget := os.Readlink(path)
	base, errBase := filepath.EvalSymlinks(parent)
	if errTarget != nil || errBase != nil || *links < 0 {
		return false
	}
	if !filepath.IsAbs(target) {
		target = filepath.Join(base, target)
	}
	return hasPrivateEntries(filepath.Clean(target), links)
}

// split returns the directory and the last element of path. Unlike filepath.Dir, it does not
// resolve "..", whose meaning depends on symbolic links.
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

// withPath rewrites an error of os.Root, which names only the last element, into the form that
// package os gives, with the whole path.
func withPath(err error, op, path string) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: op, Path: path, Err: e.Err}
	}
	return err
}
