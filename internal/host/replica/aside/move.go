package aside

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

// Move renames the named parts of a data directory into a new folder, in their order. It skips
// those that do not exist. It overwrites nothing, and its time does not depend on the number of
// files, unless a part is a volume. It copies only if the folder lies on a spare disk (spare.go).
//
// The caller has called Resume, and makes sure that no process uses the parts. After an error or a
// crash, the next Resume finishes the folder. The first part should be one that every directory in
// use has, such as the log. Resume can then tell whether the directory was used in between.
func Move(dataDir string, why Reason, parts ...string) (Folder, error) {
	if err := checkReachable(dataDir, parts); err != nil {
		return Folder{}, err
	}
	p, err := begin(dataDir, moving)
	if err != nil {
		return Folder{}, err
	}
	if err := writeRecord(p.path(), why); err != nil {
		return Folder{}, err
	}
	reached(crashpoint.AsideBegun)
	if err := p.checkRoomForCopies(parts); err != nil {
		return Folder{}, err
	}
	return p.finishMove(parts)
}

// checkReachable refuses a part that is a link to nothing. Its volume may only be unmounted, and
// the rest of the directory must not be parted from it.
func checkReachable(dataDir string, parts []string) error {
	for _, part := range parts {
		path := filepath.Join(dataDir, part)
		if _, err := os.Stat(path); err != nil && isLink(path) {
			return fmt.Errorf("%s is a dangling symbolic link: mount its volume, or remove the link: %w", path, err)
		}
	}
	return nil
}

func (p place) finishMove(parts []string) (Folder, error) {
	for _, part := range parts {
		if err := p.take(part); err != nil {
			return Folder{}, err
		}
		reached(crashpoint.AsideMoved)
	}
	reached(crashpoint.AsideFilled)
	p, err := p.advance(whole)
	if err != nil {
		return Folder{}, err
	}
	return p.folder(), nil
}

// take durably moves one part into the folder. It can be repeated.
func (p place) take(part string) error {
	from, to := filepath.Join(p.dataDir, part), filepath.Join(p.path(), part)
	switch {
	case !exists(from):
		return nil
	case p.extendsTo(part):
		return p.takeWithin(part)
	case isLink(from) && !mustStay(from):
		return p.takeLink(part)
	case isCopy(from, to):
		return p.removeOriginal(part)
	case exists(to):
		return nil // it has been moved, and from is an empty directory that was made since
	case mustStay(from):
		return p.takeWithin(part)
	}

	err := os.Rename(from, to)
	switch info, _ := os.Lstat(from); {
	case crossesVolumes(err) && info != nil && info.IsDir():
		return p.takeWithin(part)
	case errors.Is(err, syscall.EXDEV):
		return p.takeCopy(part)
	case err != nil:
		return err
	}
	return errors.Join(fileutil.SyncDir(p.path()), fileutil.SyncDir(p.dataDir))
}

// takeLink moves a part that is a symbolic link to a file. A rename would break a relative link.
func (p place) takeLink(part string) error {
	from := filepath.Join(p.dataDir, part)
	target, err := os.Readlink(from)
	if err != nil {
		return err
	}
	if err := p.linkTo(part, target); err != nil {
		return err
	}
	return p.removeOriginal(part)
}

// removeOriginal removes a part that is a file or a link, once the folder has its equal.
func (p place) removeOriginal(part string) error {
	// The process that has made that equal may have ended before it was durable.
	if err := fileutil.SyncDir(p.path()); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(p.dataDir, part)); err != nil {
		return err
	}
	return fileutil.SyncDir(p.dataDir)
}

// takeWithin moves the files of a part that is a volume to the folder's directory on that volume.
func (p place) takeWithin(part string) error {
	from, to := filepath.Join(p.dataDir, part), p.onVolume(part)
	names, err := presentFiles(from)
	if err != nil || len(names) == 0 && !p.extendsTo(part) {
		return err
	}
	if err := p.extendTo(part); err != nil {
		return err
	}

	for _, name := range names {
		if exists(filepath.Join(to, name)) {
			return fmt.Errorf("%s cannot be set aside, because %s has that name too", filepath.Join(from, name), to)
		}
		if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return err
		}
		reached(crashpoint.AsideMovedWithin)
	}
	return errors.Join(fileutil.SyncDir(to), fileutil.SyncDir(from))
}

// presentFiles returns the names in a part that Move takes.
func presentFiles(path string) (names []string, _ error) {
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if !StaysOnVolume(e.Name()) {
			names = append(names, e.Name())
		}
	}
	return names, err
}

// Resume finishes what a crash or an error has interrupted, and returns the folders that it has
// made whole. A node calls it at every start, before it opens its files, with the parts that it
// gives to Move.
func Resume(dataDir string, parts ...string) (finished []Folder, _ error) {
	places, err := scan(dataDir)
	if err != nil {
		return nil, err
	}
	for _, p := range places {
		switch {
		case p.stage == discarded:
			_ = p.empty() // what stays only takes space, and the next start tries again
		case p.stage == linking, p.stage == moving && p.isBare():
			// The folder has no file that the data directory lacks, and nobody has relied on it.
			if err := p.discard(); err != nil {
				return finished, err
			}
		case p.stage == moving:
			f, err := p.resumeMove(parts)
			if err != nil {
				return finished, err
			}
			finished = append(finished, f)
		}
	}
	_ = adoptFromVolumes(dataDir) // on a full disk the files stay, and a later start lists them
	return finished, nil
}

// Interrupted reports whether a folder is not whole yet. If the node runs, it is still filling that
// folder, and Resume must not be called.
func Interrupted(dataDir string) bool {
	places, _ := scan(dataDir) // Resume reports the error
	return slices.ContainsFunc(places, func(p place) bool { return p.stage == moving || p.stage == linking })
}

// isBare reports whether the folder is known to have nothing but its record, finished or not.
func (p place) isBare() bool {
	entries, err := os.ReadDir(p.path())
	isPart := func(e os.DirEntry) bool { return !strings.HasPrefix(e.Name(), recordFile) }
	return err == nil && !slices.ContainsFunc(entries, isPart)
}

// resumeMove moves the remaining parts, unless an earlier version, which knows no folders, has used
// the directory since. The parts are then those of a working node, and stay.
func (p place) resumeMove(parts []string) (Folder, error) {
	if slices.ContainsFunc(parts, p.wasRefilled) {
		return p.finishMove(nil)
	}
	if err := checkReachable(p.dataDir, parts); err != nil {
		return Folder{}, err
	}
	return p.finishMove(parts)
}

// wasRefilled reports whether the data directory has new files in the place of some that have
// been moved.
func (p place) wasRefilled(part string) bool {
	from, to := filepath.Join(p.dataDir, part), filepath.Join(p.path(), part)
	if !exists(from) || !exists(to) {
		return false
	}
	names, err := presentFiles(from)
	switch {
	case p.extendsTo(part):
		return slices.ContainsFunc(names, func(name string) bool { return exists(filepath.Join(to, name)) })
	case isAbsent(err): // the part is a file, which removeOriginal may have yet to remove
		return !isLink(from) && !isCopy(from, to)
	}
	return len(names) > 0
}
