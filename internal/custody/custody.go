// Package custody records which state of an embedder's Durable machines flotilla has written, and so may erase. The record is a
// directory that outlasts the logs, because a node that joins anew drops those while its machines keep their files. It also holds
// copies of states whose origin is in doubt.
package custody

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

	"flotilla/internal/atomicfile"
	"flotilla/raft/wire"
)

// Record is the record of one node. Calls for different groups may overlap.
type Record struct{ dir string }

// In returns the record in a data directory. Nothing is created before it is needed.
func In(dataDir string) Record { return Record{filepath.Join(dataDir, "machines")} }

func (r Record) path(id wire.GroupID) string {
	return filepath.Join(r.dir, strconv.FormatUint(uint64(id), 10))
}

func (r Record) create() error {
	if err := os.Mkdir(r.dir, 0o700); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(r.dir))
}

// Has reports whether flotilla has taken the state of the group's machine into its care.
func (r Record) Has(id wire.GroupID) bool {
	_, err := os.Stat(r.path(id))
	return err == nil
}

// Take durably records that flotilla writes the group's state from now on. initial is the size in bytes of the state that the
// machine began with, or Unknown.
func (r Record) Take(id wire.GroupID, initial int64) error {
	if was, err := r.Initial(id); err == nil && was == initial {
		return nil
	}
	if err := r.create(); err != nil {
		return err
	}
	return atomicfile.Write(r.path(id), strconv.AppendInt(nil, initial, 10))
}

// Unknown is the size of an initial state that was not measured.
const Unknown = -1

// Initial returns the size that Take was given.
func (r Record) Initial(id wire.GroupID) (int64, error) {
	text, err := os.ReadFile(r.path(id))
	if err != nil {
		return Unknown, err
	}
	return strconv.ParseInt(string(text), 10, 64)
}

// Release undoes Take. Copies stay.
func (r Record) Release(id wire.GroupID) error {
	if err := os.Remove(r.path(id)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return atomicfile.SyncDir(r.dir)
}

// Copy stores a state durably. The file is named after its content, so no copy replaces another, and all empty machines of a kind
// share one.
func (r Record) Copy(id wire.GroupID, state io.WriterTo) (path string, size int64, err error) {
	if err := r.create(); err != nil {
		return "", 0, err
	}
	f, err := os.OpenFile(r.path(id)+".copying", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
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
	path = filepath.Join(r.dir, fmt.Sprintf("found-%x", hash.Sum(nil)[:16]))
	if _, err := os.Stat(path); err == nil && r.Has(id) { // an idle group comes here at every start
		return path, size, nil
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		return "", 0, err
	}
	if err := os.Rename(f.Name(), path); err != nil {
		return "", 0, err
	}
	// Another call may have made the directory, and not synced its parent yet.
	return path, size, errors.Join(atomicfile.SyncDir(r.dir), atomicfile.SyncDir(filepath.Dir(r.dir)))
}
