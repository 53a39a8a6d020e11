package machinestate

import (
	"bufio"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// Ownership is a node's record of the groups whose state it may erase.
//
// A Durable state machine keeps its state in files of its own. Those files may hold data that did
// not come from this node's Raft log, such as that of an earlier program, and such data must not be
// destroyed. So a node records that it owns a group's state before it first writes that state
// (Acquire), and erases only state that it owns (Has). If it cannot tell where a machine's state
// has come from, it stores a copy (Copy) before it takes ownership.
//
// The record is a directory with one small file for each owned group, named after the group's id.
// The copies lie in the same directory, and so do the marks of Inherit and the notes of SetKind.
// Calls for different groups may be concurrent.
type Ownership struct{ dir string }

// OwnershipIn returns the Ownership of the node with that data directory. Its own directory is
// created only when it is first written to.
func OwnershipIn(dataDir string) Ownership { return Ownership{filepath.Join(dataDir, Folder)} }

func (o Ownership) path(id wire.GroupID) string {
	return filepath.Join(o.dir, strconv.FormatUint(uint64(id), 10))
}

// create durably makes the directory, unless it exists.
func (o Ownership) create() error {
	if err := fileutil.Mkdir(o.dir); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fileutil.SyncDir(filepath.Dir(o.dir))
}

// Has reports whether flotilla owns the state of the group's machine.
func (o Ownership) Has(id wire.GroupID) bool {
	_, err := os.Stat(o.path(id))
	return err == nil
}

// Acquire durably records that flotilla writes the group's state from now on. initial is the size
// in bytes of the state that the machine began with, or UnknownSize.
func (o Ownership) Acquire(id wire.GroupID, initial int64) error {
	if was, err := o.Initial(id); err == nil && was == initial {
		return nil
	}
	if err := o.create(); err != nil {
		return err
	}
	return fileutil.WriteAtomic(o.path(id), strconv.AppendInt(nil, initial, 10))
}

// UnknownSize is passed to Acquire if the size of the initial state is not known.
const UnknownSize = -1

// Initial returns the size that Acquire was given.
func (o Ownership) Initial(id wire.GroupID) (int64, error) {
	text, err := os.ReadFile(o.path(id))
	if err != nil {
		return UnknownSize, err
	}
	return strconv.ParseInt(string(text), 10, 64)
}

// kindSuffix ends the name of the file that has the kind of a group's machine.
const kindSuffix = ".kind"

// SetKind durably records the kind of a group's machine. The catalog forgets that kind when the
// group is deleted, and only such a machine can erase the state.
func (o Ownership) SetKind(id wire.GroupID, kind string) error {
	if was, err := o.Kind(id); err == nil && was == kind {
		return nil
	}
	if err := o.create(); err != nil {
		return err
	}
	return fileutil.WriteAtomic(o.path(id)+kindSuffix, []byte(kind))
}

// Kind returns what SetKind was given. If it was not called, the error is fs.ErrNotExist.
func (o Ownership) Kind(id wire.GroupID) (string, error) {
	kind, err := os.ReadFile(o.path(id) + kindSuffix)
	return string(kind), err
}

// Release undoes Acquire and SetKind. It leaves the files that Copy has written.
func (o Ownership) Release(id wire.GroupID) error {
	if err := o.remove(o.path(id)); err != nil {
		return err
	}
	return o.remove(o.path(id) + kindSuffix)
}

func (o Ownership) remove(path string) error {
	if err := os.Remove(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fileutil.SyncDir(o.dir)
}

// ReleaseAll is Release for every group.
func (o Ownership) ReleaseAll() error {
	files, err := os.ReadDir(o.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, f := range files {
		if id, notARecord := strconv.ParseUint(f.Name(), 10, 64); notARecord == nil && !f.IsDir() {
			err = errors.Join(err, o.Release(wire.GroupID(id)))
		}
	}
	return err
}

// wasOwnerSuffix ends the name of the empty file that marks a group for WasOwner.
const wasOwnerSuffix = ".was-owner"

// Inherit durably marks each group whose state the node owned, or had marked, in a directory that
// it has set aside. The marks outlast that directory.
func (o Ownership) Inherit(earlier Ownership) error {
	files, err := os.ReadDir(earlier.dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	added := false
	for _, f := range files {
		number, notARecord := strconv.ParseUint(strings.TrimSuffix(f.Name(), wasOwnerSuffix), 10, 64)
		id := wire.GroupID(number)
		if notARecord != nil || o.WasOwner(id) {
			continue
		}
		if err := o.create(); err != nil {
			return err
		}
		mark, err := fileutil.OpenFile(o.path(id)+wasOwnerSuffix, os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		if err := mark.Close(); err != nil {
			return err
		}
		added = true
	}
	if !added {
		return err
	}
	return errors.Join(err, fileutil.SyncDir(o.dir))
}

// WasOwner reports whether the node wrote the group's state before it set its data aside. That lets
// it replace the state, but only with a copy kept.
func (o Ownership) WasOwner(id wire.GroupID) bool {
	_, err := os.Stat(o.path(id) + wasOwnerSuffix)
	return err == nil
}

// Forget is Release for a group whose state is gone. It also removes the mark of Inherit.
func (o Ownership) Forget(id wire.GroupID) error {
	return errors.Join(o.Release(id), o.remove(o.path(id)+wasOwnerSuffix))
}

// Copy durably stores a copy of a group's state, and returns the copy's path and size. The file is
// named after a hash of its content. So a copy never replaces a different one, and all machines
// with the same state, typically the empty one, share one file.
func (o Ownership) Copy(id wire.GroupID, state io.WriterTo) (path string, size int64, err error) {
	if err := o.create(); err != nil {
		return "", 0, err
	}
	f, err := fileutil.OpenFile(o.path(id)+".copying", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return "", 0, err
	}
	defer os.Remove(f.Name())
	defer f.Close() // in case WriteTo panics

	hash := sha256.New()
	w := bufio.NewWriter(io.MultiWriter(f, hash))
	size, err = state.WriteTo(w)
	if err := errors.Join(err, w.Flush()); err != nil {
		return "", 0, err
	}

	path = filepath.Join(o.dir, fmt.Sprintf("found-%x", hash.Sum(nil)[:16]))
	// The state of a group that has never applied a command is copied again at every start. If the
	// same copy exists and ownership was recorded after it, it is durable already, and needs no
	// further sync.
	if _, err := os.Stat(path); err == nil && o.Has(id) {
		return path, size, nil
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return "", 0, err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return "", 0, err
	}
	// Sync the parent directory too. A concurrent call may have just made o.dir, and not synced the
	// parent yet.
	return path, size, errors.Join(fileutil.SyncDir(o.dir), fileutil.SyncDir(filepath.Dir(o.dir)))
}
