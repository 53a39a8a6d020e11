package aside

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"flotilla/internal/sys/fileutil"
)

// A part is an entry of a data directory, such as log or catalog.db. This file handles the parts
// that lie on a volume of their own. Such a part stays where the operator has put it, and a
// folder's files go to PART/aside/N within it.

// volumeParts are the parts that are directories, and so may be volumes.
var volumeParts = []string{"log", "keyspaces", "snap", "recv", "diverged", "machines"}

// StaysOnVolume reports whether an entry of a part, such as log/, is none of the node's present
// files. Move leaves it where it is.
func StaysOnVolume(name string) bool { return name == Dir || name == "lost+found" }

// crossesVolumes reports whether a rename or a link has failed because of a mount point.
func crossesVolumes(err error) bool {
	return errors.Is(err, syscall.EXDEV) || errors.Is(err, syscall.EBUSY)
}

// mustStay reports whether the part at path is known to be a volume: it is a symbolic link to a
// directory, or has files of earlier folders, whose links a rename would break. A mount point
// without such files shows only when it is tried.
func mustStay(path string) bool {
	if _, err := os.Lstat(filepath.Join(path, Dir)); err == nil {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && info.IsDir() && isLink(path)
}

func isLink(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}

// onVolume returns the directory within a part that has this folder's files.
func (p place) onVolume(part string) string {
	return filepath.Join(p.dataDir, part, Dir, p.digits())
}

// extendTo creates the folder's directory within a part, and the link to it. The link comes first,
// so that no crash leaves files to which nothing leads.
func (p place) extendTo(part string) error {
	if err := p.linkTo(part, filepath.Join(part, Dir, p.digits())); err != nil {
		return err
	}
	return makeDirs(filepath.Join(p.dataDir, part), Dir, p.digits())
}

// linkTo durably makes the folder's entry name a symbolic link to target, unless it is one. A
// relative target begins at the data directory. The link is then relative too, so that it still
// holds when the data directory is mounted elsewhere.
func (p place) linkTo(name, target string) error {
	link := filepath.Join(p.path(), name)
	if isLink(link) {
		return nil
	}
	if !filepath.IsAbs(target) {
		up, err := p.wayUp()
		if err != nil {
			return err
		}
		target = filepath.Join(up, target)
	}
	if err := os.Symlink(target, link); err != nil {
		return err
	}
	return fileutil.SyncDir(p.path())
}

// wayUp returns the relative path from the folder to its data directory.
func (p place) wayUp() (string, error) {
	from, errFrom := filepath.EvalSymlinks(p.path())
	to, errTo := filepath.EvalSymlinks(p.dataDir)
	if err := errors.Join(errFrom, errTo, fileutil.MakeAbs(&from, &to)); err != nil {
		return "", err
	}
	return filepath.Rel(from, to)
}

// extendsTo reports whether the folder's files of that part lie within the part.
func (p place) extendsTo(part string) bool {
	target, err := os.Readlink(filepath.Join(p.path(), part))
	return err == nil && filepath.Base(target) == p.digits() && filepath.Base(filepath.Dir(target)) == Dir
}

// placesOnVolumes returns a place for each directory PART/aside/N. A volume may outlive the data
// directory, and so have numbers that aside/ lacks.
func placesOnVolumes(dataDir string) (found []place) {
	for _, part := range volumeParts {
		entries, _ := os.ReadDir(filepath.Join(dataDir, part, Dir))
		for _, e := range entries {
			number, err := strconv.Atoi(e.Name())
			if p := (place{dataDir, number, whole}); err == nil && number > 0 && p.digits() == e.Name() {
				found = append(found, p)
			}
		}
	}
	return found
}

// adoptFromVolumes links the files that were set aside within a volume to their folder, and makes
// that folder again if it is gone. They would otherwise take space without ever being listed.
func adoptFromVolumes(dataDir string) error {
	for _, p := range placesOnVolumes(dataDir) {
		if err := makeDirs(dataDir, Dir, p.name()); err != nil {
			return err
		}
		for _, part := range volumeParts {
			if !exists(p.onVolume(part)) || exists(filepath.Join(p.path(), part)) {
				continue
			}
			if err := p.extendTo(part); err != nil {
				return err
			}
		}
	}
	return nil
}

// exists reports whether there may be something at path. It does not follow a last link.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return !isAbsent(err)
}
