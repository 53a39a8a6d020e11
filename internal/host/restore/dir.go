package restore

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
)

const (
	// buildingName is the name of the building directory, in which a restore builds the catalog
	// (see directory). It lies inside the data directory, because the data directory may be a mount
	// point, and a file cannot be renamed across file systems. If the building directory exists and
	// the catalog does not, a restore was interrupted.
	buildingName = "restore-tmp"
	// scratchName is a folder for temporary files, in which the state of one group at a time is
	// rebuilt from the backup. It lies inside the building directory, so that the next restore
	// removes whatever a crash leaves there.
	scratchName = "scratch"
	// catalogName is the catalog's file. Moving it into place is the last step, which completes the
	// restore.
	catalogName = "catalog.db"
	// keyspacesName is the folder of the keyspaces' files.
	keyspacesName = "keyspaces"
	// lostFound is the folder that a newly formatted volume contains. Such a volume counts
	// as empty.
	lostFound = "lost+found"
)

var (
	// restoredFolders are the folders that a restore fills. Each may be a volume of its own, so
	// they are filled in place instead of being built elsewhere and renamed.
	restoredFolders = []string{"snap", "recv", "log"}
	// stateFolders are those that the node fills at its first start.
	stateFolders = []string{keyspacesName, machinestate.Folder}
	// nodeFolders are all folders of a node. They may exist in the target directory, if they are
	// empty.
	nodeFolders = slices.Concat(stateFolders, restoredFolders)
	// allowedEntries may exist in the target directory, whatever they contain.
	allowedEntries = []string{"tls", lostFound, aside.Dir, aside.LabelFile, owner.ProofFile}
)

var (
	// ErrInUse says that another process restores to the same directory.
	ErrInUse = errors.New("another process is restoring to the same directory")
	// ErrUnfinished says that a restore was interrupted.
	ErrUnfinished = errors.New("a restore to this directory was interrupted and must be run again")
)

// Check is called before a node starts from dir. It returns ErrUnfinished if a restore to dir was
// interrupted. If a finished restore has left its building directory behind, Check removes it.
func Check(dir string) error {
	names, err := namesIn(dir)
	switch {
	case err != nil || !slices.Contains(names, buildingName):
		return err
	case !slices.Contains(names, catalogName):
		return fmt.Errorf("%s: %w", dir, ErrUnfinished)
	}
	_ = os.Remove(filepath.Join(dir, buildingName)) // harmless if it stays
	return nil
}

// directory is a data directory that a restore is creating. A crash must not leave something from
// which a node could start, so the restore takes these steps:
//
//  1. lockDirectory creates the building directory inside it.
//  2. The snapshots and the log are written in place, and the catalog in the building
//     directory.
//  3. publish moves the catalog into place, which is atomic.
//  4. cleanUp removes the building directory.
//
// So a data directory that has the building directory but no catalog is unfinished. Check keeps a
// node from starting there, and the next restore clears it.
type directory struct {
	path, building string
	lock           *os.File
	created        bool // this restore has created path
	published      bool
}

// lockDirectory creates the data directory path, if necessary, and an empty building directory in
// it. It locks the building directory against other restores until cleanUp.
func lockDirectory(path string) (*directory, error) {
	if err := CheckEmpty(path); err != nil {
		return nil, err
	}
	_, err := os.Lstat(path)
	d := &directory{
		path:     path,
		building: filepath.Join(path, buildingName),
		created:  errors.Is(err, fs.ErrNotExist),
	}
	if err := logstore.MakeDir(d.building); err != nil {
		return nil, err
	}

	d.lock, err = os.Open(d.building)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(d.lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(fmt.Errorf("%w: %w", ErrInUse, err), d.lock.Close())
	}

	err = CheckEmpty(path) // another restore may have finished before the lock was taken
	if err == nil {
		err = d.clear()
	}
	if err != nil {
		return nil, errors.Join(err, d.lock.Close())
	}
	return d, nil
}

// CheckEmpty returns nil if path may become a data directory, and otherwise a
// *catalog.NotEmptyError or the file system's error.
func CheckEmpty(path string) error {
	names, err := namesIn(path)
	if err != nil {
		return err
	}
	// An entry may stay if it is always allowed, if an interrupted restore has left it, or if it is
	// an empty folder that a node uses.
	interrupted := slices.Contains(names, buildingName) && !slices.Contains(names, catalogName)
	for _, name := range names {
		madeByRestore := name == buildingName || slices.Contains(restoredFolders, name)
		leftover := interrupted && madeByRestore
		mayStay := slices.Contains(allowedEntries, name) || leftover || isEmptyNodeFolder(path, name)
		if !mayStay {
			return &catalog.NotEmptyError{Dir: path, Entry: name}
		}
	}
	return nil
}

// isEmptyNodeFolder reports whether name is listed in nodeFolders, and is empty except perhaps for
// lost+found, files that were set aside, and the mark of an earlier owner.
func isEmptyNodeFolder(path, name string) bool {
	if !slices.Contains(nodeFolders, name) {
		return false
	}
	entries, err := os.ReadDir(filepath.Join(path, name))
	isData := func(e os.DirEntry) bool { return !aside.StaysOnVolume(e.Name()) && !owner.IsMark(e.Name()) }
	return err == nil && !slices.ContainsFunc(entries, isData)
}

// clearFolder durably removes the content of path, which is one of restoredFolders. It removes the
// folder too, unless the folder is a mount point or a symbolic link.
func clearFolder(path string) error {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	names, err := namesIn(path)
	for _, name := range names {
		if !aside.StaysOnVolume(name) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(path, name)))
		}
	}
	if err != nil {
		return err
	}
	if info.IsDir() && os.Remove(path) == nil {
		return nil // the folder is gone, and the caller syncs its parent
	}
	// The folder is a mount point or a link, so it stays.
	return fileutil.SyncDir(path)
}

// namesIn returns the names of the entries of dir. A missing directory counts as empty.
func namesIn(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names, err
}

// clear removes what an interrupted restore has left. It keeps the building directory itself, so
// that the data directory still counts as unfinished if the process crashes during clear.
func (d *directory) clear() error {
	for _, name := range restoredFolders {
		if err := clearFolder(filepath.Join(d.path, name)); err != nil {
			return err
		}
	}
	for _, name := range stateFolders {
		if err := owner.Unmark(filepath.Join(d.path, name)); err != nil {
			return err
		}
	}
	if err := fileutil.SyncDir(d.path); err != nil {
		return err
	}
	names, err := namesIn(d.building)
	for _, name := range names {
		err = errors.Join(err, os.RemoveAll(filepath.Join(d.building, name)))
	}
	return err
}

// publish syncs the directory, so that the restored folders are durable under their names, and then
// moves the catalog into place durably.
func (d *directory) publish() error {
	if err := errors.Join(fileutil.SyncDir(d.building), fileutil.SyncDir(d.path)); err != nil {
		return err
	}
	err := os.Rename(filepath.Join(d.building, catalogName), filepath.Join(d.path, catalogName))
	if err != nil {
		return err
	}
	d.published = true
	return errors.Join(fileutil.SyncDir(d.path), fileutil.SyncDir(d.building))
}

// cleanUp removes the building directory. If nothing was published, it also removes everything else
// that was created.
func (d *directory) cleanUp() error {
	var err error
	if !d.published {
		err = d.clear()
	}
	err = errors.Join(err, os.Remove(d.building), d.lock.Close())
	if d.created && !d.published {
		return errors.Join(err, os.Remove(d.path))
	}
	return errors.Join(err, fileutil.SyncDir(d.path))
}
