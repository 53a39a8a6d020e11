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

// File is a keyspace's file in the directory of a Store that is not open. It is for checking and
// recovering the data of a stopped node. Its methods never write to the file.
//
// The file has two headers, for its last two commits. Each header gives the root of the tree and
// the index of the last log entry that was applied. There are two ways to read them:
//   - inspect takes the newest header that is intact, as a running node does.
//   - newestCommit uses the code for repairs, which also accepts a header with flipped bits.
//
// If newestCommit finds a later state than inspect, the newer header is damaged.
type File struct {
	Path  string
	Group flotilla.GroupID
	// Aside says that the Store has renamed the file and does not use it, because it is damaged or
	// belongs to another cluster or group.
	Aside bool

	cluster wire.ClusterID
	at      flotilla.Index // the applied index that the file must have, or 0 for any; see At
}

// At returns a copy of f whose WriteState and Rescue fail unless the file's state is at index. It
// is for a caller that has got index from Applied and relies on it. A failing disk may read a
// header at one time and not at another, so a later call might otherwise find another state than
// Applied did.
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

// offlineError distinguishes a failed read (syscall.EIO) from damage (flotilla.ErrDamaged). A
// running replica need not, because it replaces its file in both cases. But offline, an operator
// may discard a file that is reported as damaged, although a failed read may work the next time. So
// offlineError removes every mention of damage from the error of a failed read. A file of another
// cluster or group (foreignError) counts as damaged.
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

// Files lists the files of keyspaces in dir. cluster is the cluster to which they must belong,
// which their methods check. If it is zero, any cluster is accepted. If dir does not exist, the
// list is empty.
func Files(dir string, cluster wire.ClusterID) ([]File, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var files []File
	for _, e := range entries {
		// A file in use has no suffix. One with newSuffix is unfinished. Any other suffix marks a
		// file that was set aside.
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

// inspect calls use with a draft, a working copy through which it can read the file's state. If the
// file is damaged or is another keyspace's, the error is a flotilla.ErrDamaged.
func (f File) inspect(use func(*draft) error) (err error) {
	defer func() { err = offlineError(err) }()
	stored, metadata, err := tree.Inspect(f.Path)
	if err != nil {
		return err
	}
	defer stored.File.Release()

	// Retire marks the file to be closed when it is released, which the deferred call above does.
	stored.File.Retire()
	d := &draft{}
	d.head, d.sweep, err = readMetadata(metadata)
	if err != nil {
		return err
	}
	if err := d.owner.check(f.Path, fileOwner{f.cluster, f.Group}); err != nil {
		return err
	}

	// tree.Inspect falls back to the older header if the newer is damaged. That header has an
	// outdated state, so report the damage instead.
	if newest := f.newestCommit(); newest != nil && newest.applied > d.applied {
		return fmt.Errorf("%w: the newest header of %s has flipped bits", tree.ErrDamaged, f.Path)
	}
	if err := f.checkIndex(d.applied); err != nil {
		return err
	}
	d.data.Stored = stored
	return use(d)
}

// Applied returns the index and the term of the last log entry that the file's state includes. The
// term is 0 if the file does not have it. It returns the same errors as Verify.
func (f File) Applied() (index flotilla.Index, term flotilla.Term, err error) {
	commit := f.newestCommit()
	// If no commit was found or a read has failed, try once more, because the error may be
	// transient. Keep the first result if the second try finds nothing.
	if commit == nil || commit.ReadErr != nil {
		commit = cmp.Or(f.newestCommit(), commit)
	}
	if commit != nil {
		return flotilla.Index(commit.applied), flotilla.Term(commit.term), nil
	}
	// No commit was found. Call inspect to get an error that says why.
	err = f.inspect(func(d *draft) error {
		index, term = flotilla.Index(d.applied), flotilla.Term(d.term)
		return nil
	})
	return index, term, err
}

// newestCommit returns the file's last commit, even if its header has flipped bits or the file is
// cut short. It returns nil if it finds no commit of this keyspace. The file is closed again, so
// the result is good only for what its header says.
func (f File) newestCommit() *salvagedCommit {
	commits := openSalvageSet(fileOwner{f.cluster, f.Group}, os.O_RDONLY, f.Path)
	commits.close()
	if len(commits.all) == 0 {
		return nil
	}
	return commits.all[0]
}

// Verify reads the whole file. If it is damaged or is another keyspace's, the error is a
// flotilla.ErrDamaged. If the disk fails a read, it is a syscall.EIO instead.
func (f File) Verify() error {
	return f.inspect(func(d *draft) error {
		_, _, err := d.data.Stored.Check(nil, math.MaxInt64)
		return cmp.Or(err, d.data.Stored.File.CompareHeaders())
	})
}

// WriteState writes the file's state to w, in the format of package state. Damage makes it fail
// only if the damage is in a part of the file that it has to read.
func (f File) WriteState(w io.Writer) error {
	return f.inspect(func(d *draft) error { return d.writeState(w) })
}
