package machinestate

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

const (
	// Folder is the entry of a data directory that has the Ownership and the Directories. Releases
	// without Directories have it too, so it is none of the embedding program's own folders, and
	// those releases set it aside with the log.
	Folder = "machines"
	// DirectoriesFolder is the path of the Directories within a data directory.
	DirectoriesFolder = Folder + "/dirs"

	unusedSuffix = ".unused"
	erasedSuffix = ".erased"
)

// Directories are the directories in which the machines of Config.DiskKinds keep their state:
//
//	GROUP/         the files of one group's machine
//	GROUP.unused   an empty file: the machine has never been given a command or a snapshot
//	GROUP.erased/  a directory whose removal has begun
//
// The node cannot read a machine's files, and a machine is opened before its replica has a log. The
// mark GROUP.unused is what tells the leftovers of that step from a state that may be the last
// copy. A directory without the mark counts as a state, so losing the mark loses no data.
//
// Calls for different groups may be concurrent. No machine may be open on a directory that is
// erased.
type Directories struct{ dir string }

// DirectoriesIn returns the Directories of a data directory, or of a folder that is set aside.
func DirectoriesIn(dataDir string) Directories {
	return Directories{filepath.Join(dataDir, DirectoriesFolder)}
}

// Path returns the directory of a group, which need not exist.
func (d Directories) Path(id wire.GroupID) string { return filepath.Join(d.dir, id.String()) }

// Exists is false only if the group is known to have no directory.
func (d Directories) Exists(id wire.GroupID) bool {
	_, err := os.Lstat(d.Path(id))
	return !isAbsent(err)
}

func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// IsUnused reports whether the group's machine is known never to have been given a command or a
// snapshot.
func (d Directories) IsUnused(id wire.GroupID) bool {
	_, err := os.Lstat(d.Path(id) + unusedSuffix)
	return err == nil
}

// HasState reports whether the group's directory may hold a state.
func (d Directories) HasState(id wire.GroupID) bool { return d.Exists(id) && !d.IsUnused(id) }

// MayHoldState is false only if no group's directory holds a state.
func (d Directories) MayHoldState() bool {
	ids, err := d.Groups()
	return err != nil || slices.ContainsFunc(ids, d.HasState)
}

// Create durably makes an unused directory for the group, unless it has a directory.
func (d Directories) Create(id wire.GroupID) error {
	if d.Exists(id) {
		return nil
	}
	if err := fileutil.MkdirAll(d.dir); err != nil {
		return err
	}
	mark, err := fileutil.OpenFile(d.Path(id)+unusedSuffix, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if err := mark.Close(); err != nil {
		return err
	}
	if err := fileutil.Mkdir(d.Path(id)); err != nil {
		return err
	}
	return fileutil.SyncDir(d.dir)
}

// MarkUsed must have succeeded before the group's machine is given a command or a snapshot.
//
// It also makes the path to the machine's files durable. A machine syncs its files, but may not
// think of the directory's entries, and the log will be compacted in reliance on them.
func (d Directories) MarkUsed(id wire.GroupID) error {
	if d.IsUnused(id) {
		folder := filepath.Dir(d.dir)
		for _, dir := range []string{d.Path(id), folder, filepath.Dir(folder)} {
			if err := fileutil.SyncDir(dir); err != nil {
				return err
			}
		}
	}
	if err := os.Remove(d.Path(id) + unusedSuffix); err != nil && !isAbsent(err) {
		return err
	}
	// An earlier process may have removed the mark, and ended before this sync.
	return fileutil.SyncDir(d.dir)
}

// Erase removes the group's directory, if there is one. It renames the directory first, so that no
// crash leaves a part of a state for a machine to open. It needs no disk space.
func (d Directories) Erase(id wire.GroupID) error {
	erased := d.Path(id) + erasedSuffix
	if d.Exists(id) {
		if err := os.RemoveAll(erased); err != nil {
			return err
		}
		if err := os.Rename(d.Path(id), erased); err != nil {
			return err
		}
		if err := fileutil.SyncDir(d.dir); err != nil {
			return err
		}
	}
	err := errors.Join(os.RemoveAll(erased), os.RemoveAll(d.Path(id)+unusedSuffix))
	if isAbsent(err) {
		return nil
	}
	return err
}

// Groups returns the groups that have a directory.
func (d Directories) Groups() ([]wire.GroupID, error) { return d.groupsWith("") }

// FinishErasing removes what a crash has left of the directories that Erase was removing. It calls
// failed for each one that stays.
func (d Directories) FinishErasing(failed func(wire.GroupID, error)) error {
	ids, err := d.groupsWith(erasedSuffix)
	for _, id := range ids {
		if err := os.RemoveAll(d.Path(id) + erasedSuffix); err != nil {
			failed(id, err)
		}
	}
	return err
}

// groupsWith returns the groups that have an entry whose name ends with suffix. It passes over any
// name that the node would not have made.
func (d Directories) groupsWith(suffix string) (ids []wire.GroupID, _ error) {
	entries, err := os.ReadDir(d.dir)
	if isAbsent(err) {
		return nil, nil
	}
	for _, e := range entries {
		number, notOurs := strconv.ParseUint(strings.TrimSuffix(e.Name(), suffix), 10, 63)
		id := wire.GroupID(number)
		if notOurs == nil && id != wire.MetadataGroup && e.Name() == id.String()+suffix {
			ids = append(ids, id)
		}
	}
	return ids, err
}

// Size returns the disk space that the group's files take. It ignores errors, because a machine may
// remove files meanwhile.
func (d Directories) Size(id wire.GroupID) (bytes int64) {
	_ = d.Walk(id, func(_ string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			bytes += fileutil.SpaceOf(info)
		}
		return nil
	})
	return bytes
}

// Walk calls visit for the group's directory and for all that is below it, parents first. relative
// begins at that directory. It passes over what is removed meanwhile.
func (d Directories) Walk(id wire.GroupID, visit func(relative string, info fs.FileInfo) error) error {
	return fs.WalkDir(os.DirFS(d.Path(id)), ".", func(relative string, entry fs.DirEntry, err error) error {
		var info fs.FileInfo
		if err == nil {
			info, err = entry.Info()
		}
		switch {
		case err == nil:
			return visit(relative, info)
		case relative != "." && errors.Is(err, fs.ErrNotExist):
			return nil
		}
		return err
	})
}
