package mvcc

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"flotilla"
	"flotilla/mvcc/internal/tree"
	"flotilla/raft/wire"
)

// File is a keyspace's file in the directory of a Store that is not open. Its methods never write to it.
type File struct {
	Path  string
	Group flotilla.GroupID
	// Aside says that the Store has set the file aside, as damaged or foreign, and does not use it.
	Aside bool

	cluster wire.ClusterID
}

// Files lists the files in dir, which are to be of cluster. The zero cluster stands for any. A missing dir has no files.
func Files(dir string, cluster wire.ClusterID) ([]File, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var files []File
	for _, e := range entries {
		if g, suffix, ours := parseName(e.Name()); ours && suffix != newSuffix {
			files = append(files, File{Path: filepath.Join(dir, e.Name()), Group: g, Aside: suffix != "", cluster: cluster})
		}
	}
	return files, err
}

// look calls use with the file's state. If the file is damaged or is another keyspace's, the error is a flotilla.ErrDamaged.
func (f File) look(use func(*draft) error) (err error) {
	defer func() {
		if errors.Is(err, tree.ErrDamaged) || errors.As(err, new(*foreignError)) {
			err = &fileError{text: err.Error(), causes: []error{flotilla.ErrDamaged, err}}
		}
	}()
	stored, note, err := tree.Look(f.Path)
	if err != nil {
		return err
	}
	defer stored.File.Release()
	stored.File.Retire()
	d := &draft{}
	if d.head, d.sweep, err = readNote(note); err != nil {
		return err
	}
	if err := d.name.check(f.Path, name{f.cluster, f.Group}); err != nil {
		return err
	}
	if h, found := f.newestHead(); found && h.applied != d.applied {
		return fmt.Errorf("%w: the newest header of %s has flipped bits", tree.ErrDamaged, f.Path)
	}
	d.data.Stored = stored
	return use(d)
}

// Applied returns the last entry that the file includes. The term is 0 if the file does not know it. Errors are those of Verify.
func (f File) Applied() (index flotilla.Index, term flotilla.Term, err error) {
	if h, found := f.newestHead(); found {
		return flotilla.Index(h.applied), flotilla.Term(h.term), nil
	}
	err = f.look(func(d *draft) error {
		index, term = flotilla.Index(d.applied), flotilla.Term(d.term)
		return nil
	})
	return index, term, err
}

// newestHead returns that of the last commit, even if its header has flipped bits or the file is cut short.
func (f File) newestHead() (_ head, found bool) {
	h := openHoldings(name{f.cluster, f.Group}, os.O_RDONLY, f.Path)
	if h.close(); len(h.all) == 0 {
		return head{}, false
	}
	return h.all[0].head, true
}

// Verify reads the whole file. If it is damaged or is another keyspace's, the error is a flotilla.ErrDamaged.
func (f File) Verify() error {
	return f.look(func(d *draft) error {
		_, _, err := d.data.Stored.Check(nil, math.MaxInt64)
		return err
	})
}

// WriteState writes the file's state as a stream of package state. It fails only for damage in the parts that this needs.
func (f File) WriteState(w io.Writer) error {
	return f.look(func(d *draft) error { return d.writeState(w) })
}

// Verify reads the files of a Store that is not open, and reports each one that is damaged or another group's. It changes nothing.
func Verify(dir string, damaged func(flotilla.GroupID, error)) error {
	files, err := Files(dir, wire.ClusterID{})
	for _, f := range files {
		if f.Aside {
			continue
		}
		if err := f.Verify(); errors.Is(err, flotilla.ErrDamaged) {
			damaged(f.Group, err)
		} else if err != nil {
			return err
		}
	}
	return err
}
