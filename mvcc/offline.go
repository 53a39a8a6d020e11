package mvcc

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"flotilla"
	"flotilla/mvcc/internal/tree"
	"flotilla/raft/wire"
)

// File is a keyspace's file in the directory of a Store that is not open. Its methods never write
// to it.
type File struct {
	Path  string
	Group flotilla.GroupID
	// Aside says that the Store has set the file aside, as damaged or foreign, and does not use it.
	Aside bool

	cluster wire.ClusterID
	at      flotilla.Index // see At
}

// At returns f for a caller that relies on the result of Applied. WriteState and Rescue then write
// no state of another index, which they might find if a header can be read only now and then.
func (f File) At(index flotilla.Index) File {
	f.at = index
	return f
}

func (f File) checkIndex(applied int64) error {
	if f.at == 0 || f.at == flotilla.Index(applied) {
		return nil
	}
	return fmt.Errorf("%s was at entry %d, and is now at %d: %w", f.Path, f.at, applied, syscall.EIO)
}

// offlineError distinguishes a failed read from damage. A running replica replaces its file after
// either. But here somebody may discard data because of the result, and a read may work the
// next time.
func offlineError(err error) error {
	switch {
	case errors.Is(err, syscall.EIO):
		return &fileError{
			text:   strings.ReplaceAll(err.Error(), tree.ErrDamaged.Error(), "could not read"),
			causes: []error{syscall.EIO},
		}
	case errors.Is(err, tree.ErrDamaged) || errors.As(err, new(*foreignError)):
		return &fileError{text: err.Error(), causes: []error{flotilla.ErrDamaged, err}}
	}
	return err
}

// Files lists the files in dir, which are to be of cluster. The zero cluster stands for any. A
// missing dir has no files.
func Files(dir string, cluster wire.ClusterID) ([]File, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var files []File
	for _, e := range entries {
		if g, suffix, ours := parseName(e.Name()); ours && suffix != newSuffix {
			files = append(files, File{
				Path:    filepath.Join(dir, e.Name()),
				Group:   g,
				Aside:   suffix != "",
				cluster: cluster,
			})
		}
	}
	return files, err
}

// inspect calls use with the file's state. If the file is damaged or is another keyspace's, the
// error is a flotilla.ErrDamaged.
func (f File) inspect(use func(*draft) error) (err error) {
	defer func() { err = offlineError(err) }()
	stored, metadata, err := tree.Inspect(f.Path)
	if err != nil {
		return err
	}
	defer stored.File.Release()

	// Have the file closed by the Release above.
	stored.File.Retire()
	d := &draft{}
	d.head, d.sweep, err = readMetadata(metadata)
	if err != nil {
		return err
	}
	if err := d.owner.check(f.Path, fileOwner{f.cluster, f.Group}); err != nil {
		return err
	}

	// tree.Inspect falls back to the older header if the newer is damaged. Do not pass that off as
	// the file's state.
	if h := f.newestCommit(); h != nil && h.applied > d.applied {
		return fmt.Errorf("%w: the newest header of %s has flipped bits", tree.ErrDamaged, f.Path)
	}
	if err := f.checkIndex(d.applied); err != nil {
		return err
	}
	d.data.Stored = stored
	return use(d)
}

// Applied returns the last entry that the file includes. The term is 0 if the file does not know
// it. Errors are those of Verify.
func (f File) Applied() (index flotilla.Index, term flotilla.Term, err error) {
	h := f.newestCommit()
	if h == nil || h.ReadErr != nil {
		h = cmp.Or(f.newestCommit(), h) // the error may be transient
	}
	if h != nil {
		return flotilla.Index(h.applied), flotilla.Term(h.term), nil
	}
	err = f.inspect(func(d *draft) error {
		index, term = flotilla.Index(d.applied), flotilla.Term(d.term)
		return nil
	})
	return index, term, err
}

// newestCommit returns nil or the last commit, even if its header has flipped bits or the file is
// cut short.
func (f File) newestCommit() *salvagedCommit {
	h := openSalvageSet(fileOwner{f.cluster, f.Group}, os.O_RDONLY, f.Path)
	h.close()
	if len(h.all) == 0 {
		return nil
	}
	return h.all[0]
}

// Verify reads the whole file. If it is damaged or is another keyspace's, the error is a
// flotilla.ErrDamaged. If the disk fails a read, it is a syscall.EIO instead.
func (f File) Verify() error {
	return f.inspect(func(d *draft) error {
		_, _, err := d.data.Stored.Check(nil, math.MaxInt64)
		return cmp.Or(err, d.data.Stored.File.CompareHeaders())
	})
}

// WriteState writes the file's state as a stream of package state. It fails only for damage in the
// parts that this needs.
func (f File) WriteState(w io.Writer) error {
	return f.inspect(func(d *draft) error { return d.writeState(w) })
}

// Verify reads the files of a Store that is not open, and reports each one that is damaged or
// another group's. It changes nothing. It goes on after a file that it cannot read, and returns the
// errors of all such files.
func Verify(dir string, damaged func(flotilla.GroupID, error)) error {
	files, err := Files(dir, wire.ClusterID{})
	for _, f := range files {
		if f.Aside {
			continue
		}
		if failure := f.Verify(); errors.Is(failure, flotilla.ErrDamaged) {
			damaged(f.Group, failure)
		} else {
			err = errors.Join(err, failure)
		}
	}
	return err
}
