package aside

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

// File is a file for Link. Path is relative to the data directory, such as "keyspaces/5.tree". As
// is its name in the same directory of the folder, or "" for the name that it has.
type File struct{ Path, As string }

// Link makes a new folder with hard links to files of a data directory, whose node may be running.
// The links take no space, and keep the files when the node removes them. But they share later
// writes, so a file that is changed in place must be copied instead.
//
// fill, if not nil, adds such copies, for example the catalog's, to the directory at the path that
// it is given. It syncs what it writes. The folder is listed only once it is whole and durable.
// After an error there is none. A file that does not exist is an error.
func Link(dataDir string, why Reason, files []File, fill func(folder string) error) (Folder, error) {
	p, err := begin(dataDir, linking)
	if err != nil {
		return Folder{}, err
	}
	if err := p.fillWithLinks(why, files, fill); err != nil {
		return Folder{}, errors.Join(err, p.discard())
	}
	reached(crashpoint.AsideFilled)
	p, err = p.advance(whole)
	if err != nil {
		return Folder{}, err
	}
	return p.folder(), nil
}

func (p place) fillWithLinks(why Reason, files []File, fill func(string) error) error {
	if err := writeRecord(p.path(), why); err != nil {
		return err
	}
	reached(crashpoint.AsideBegun)

	changed := map[string]bool{".": true}
	for _, f := range files {
		if err := p.link(f); err != nil {
			return err
		}
		for dir := filepath.Dir(f.Path); !changed[dir]; dir = filepath.Dir(dir) {
			changed[dir] = true
		}
	}
	if fill != nil {
		if err := fill(p.path()); err != nil {
			return err
		}
	}
	for dir := range changed {
		if err := fileutil.SyncDir(filepath.Join(p.path(), dir)); err != nil {
			return err
		}
	}
	return nil
}

// link adds one file. If it is the first of its part, and the part turns out to be a volume, the
// folder is extended to that volume.
func (p place) link(f File) error {
	if !filepath.IsLocal(f.Path) || f.As != "" && f.As != filepath.Base(f.As) {
		return fmt.Errorf("%s is not a file of the data directory", filepath.Join(f.Path, f.As))
	}
	from, err := filepath.EvalSymlinks(filepath.Join(p.dataDir, f.Path))
	if err != nil {
		return err
	}
	to := filepath.Join(p.path(), filepath.Dir(f.Path), cmp.Or(f.As, filepath.Base(f.Path)))
	attempt := func() error {
		if err := fileutil.MkdirAll(filepath.Dir(to)); err != nil {
			return err
		}
		return os.Link(from, to)
	}

	part, _, isBelow := strings.Cut(filepath.Clean(f.Path), string(filepath.Separator))
	isFirst := isBelow && !exists(filepath.Join(p.path(), part))
	if !isFirst || !mustStay(filepath.Join(p.dataDir, part)) {
		if err := attempt(); !isFirst || !crossesVolumes(err) {
			return err
		}
		// The attempt has left only empty directories.
		for dir := filepath.Dir(to); dir != p.path(); dir = filepath.Dir(dir) {
			if err := os.Remove(dir); err != nil {
				return err
			}
		}
	}
	if err := p.extendTo(part); err != nil {
		return err
	}
	return attempt()
}
