package aside

import (
	"errors"
	"os"
	"path/filepath"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

// Discard removes a folder for good. It returns ErrNotFound if there is no whole folder with that
// number, as after an earlier Discard. From its first step on the folder is not listed, and the
// next Resume removes what a crash or an error has left of it.
func Discard(dataDir string, number int) error {
	if _, err := Find(dataDir, number); err != nil {
		return err
	}
	return place{dataDir, number, whole}.discard()
}

func (p place) discard() error {
	if p.stage == whole && exists(p.at(discarded).path()) {
		// The files were on a volume that was absent at an earlier Discard, and have been adopted.
		if err := os.Remove(p.at(discarded).path()); err != nil {
			return err
		}
	}
	p, err := p.advance(discarded)
	if err != nil {
		return err
	}
	reached(crashpoint.AsideDiscarded)
	return p.empty()
}

// empty removes the files of a discarded folder. The directory stays, and keeps the number taken.
// A link goes after the files to which it leads, so that a crash leaves none behind on a volume.
func (p place) empty() error {
	parts, err := os.ReadDir(p.path())
	if err != nil || len(parts) == 0 {
		return err
	}
	for _, part := range parts {
		if p.extendsTo(part.Name()) {
			onVolume := p.onVolume(part.Name())
			if err := os.RemoveAll(onVolume); err != nil {
				return err
			}
			if err := fileutil.SyncDir(filepath.Dir(onVolume)); !isAbsent(err) && err != nil {
				return err
			}
		}
		err = errors.Join(err, os.RemoveAll(filepath.Join(p.path(), part.Name())))
	}
	return errors.Join(err, fileutil.SyncDir(p.path()))
}
