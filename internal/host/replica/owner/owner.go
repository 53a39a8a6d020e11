// Package owner ties what a node keeps in several places to one data directory.
//
// The folders of a data directory may be volumes of their own, and the files in log/ and snap/ do
// not say whose they are. So each folder has a mark, which names the node, its cluster and the
// directory's generation. The generation is random, and so also tells apart the volumes of a
// cluster that was founded again. A node's credentials outlast a volume that is not mounted, so the
// same name is noted beside them (member.go). A clone has that name too, so a second mark says
// which start has used the folder last (start.go).
//
// A mark is an empty file whose name says it all. It cannot be damaged or half written, and a
// folder into which another was copied has two. Older releases take it for one of the folder's
// files, and move it along when they set the folder aside.
package owner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/sys/fileutil"
)

const markPrefix = "owner-"

// ProofFile is the file of a data directory that says which folders had their marks at some start
// of the node. A release without marks may have made a folder anew at any later start.
const ProofFile = "marked-folders"

// nameOf returns the text that identifies a data directory.
func nameOf(id catalog.Identity) string {
	return fmt.Sprintf("node-%d-of-%s-%016x", id.NodeID, id.ClusterID, uint64(id.Generation))
}

// IsMark reports whether an entry of a folder is a mark.
func IsMark(name string) bool { return strings.HasPrefix(name, markPrefix) }

// namesIn returns the owners that folder names. A missing folder names none.
func namesIn(folder string) (names []string, _ error) {
	entries, err := os.ReadDir(folder)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if name, isMark := strings.CutPrefix(e.Name(), markPrefix); isMark {
			names = append(names, name)
		}
	}
	return names, err
}

// ForeignError says that a folder belongs to another data directory than the one that it is in.
type ForeignError struct{ Folder, Owner, Self string }

// IsOfUnknownStart reports whether the folder has the right name. It is then a clone's, or newer
// than the rest of its data directory.
func (e *ForeignError) IsOfUnknownStart() bool { return e.Owner == "" }

// Error names both directories.
func (e *ForeignError) Error() string {
	if e.IsOfUnknownStart() {
		return fmt.Sprintf("%s was written by a run of the node that this data directory has no record of, "+
			"so it may come from a clone (if only the rest of the directory was rolled back to a disk image, "+
			"remove its file %s)", e.Folder, ProofFile)
	}
	return fmt.Sprintf("%s belongs to another data directory (%s) than this one (%s)", e.Folder, e.Owner, e.Self)
}

// Check returns a *ForeignError if folder names another owner than self, or was used by a start
// that its data directory does not know. It also reports whether the folder names an owner at all.
func Check(folder string, self catalog.Identity) (isMarked bool, _ error) {
	names, err := namesIn(folder)
	for _, name := range names {
		switch {
		case !isStart(name) && name != nameOf(self):
			return true, &ForeignError{Folder: folder, Owner: name, Self: nameOf(self)}
		case !isStart(name):
			isMarked = true
		}
	}
	if hasUnknownStart(names, filepath.Dir(folder), self) {
		return true, &ForeignError{Folder: folder, Self: nameOf(self)}
	}
	return isMarked, err
}

// Mark durably names self as the owner of folder, which it creates if necessary.
func Mark(folder string, self catalog.Identity) error { return addMark(folder, nameOf(self)) }

func addMark(folder, name string) error {
	path := filepath.Join(folder, markPrefix+name)
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	if err := fileutil.MkdirAll(folder); err != nil {
		return err
	}
	f, err := fileutil.OpenFile(path, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), fileutil.SyncDir(folder), fileutil.SyncDir(filepath.Dir(folder)))
}

// Unmark durably removes the marks of a folder that has no data.
func Unmark(folder string) error {
	return removeMarks(folder, func(string) bool { return false })
}

func removeMarks(folder string, stays func(name string) bool) error {
	names, err := namesIn(folder)
	names = slices.DeleteFunc(names, stays)
	if err != nil || len(names) == 0 {
		return err
	}
	for _, name := range names {
		err = errors.Join(err, os.Remove(filepath.Join(folder, markPrefix+name)))
	}
	return errors.Join(err, fileutil.SyncDir(folder))
}

// MayHoldFiles is false only if folder is known to have no file below it, apart from marks and from
// files that were set aside there.
func MayHoldFiles(folder string) bool {
	entries, err := os.ReadDir(folder)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		if IsMark(e.Name()) || aside.StaysOnVolume(e.Name()) {
			return false
		}
		return !e.IsDir() || MayHoldFiles(filepath.Join(folder, e.Name()))
	})
}

func proofOf(self catalog.Identity, incarnation uint64) string {
	return fmt.Sprintf("%s %d\n", nameOf(self), incarnation)
}

// StoreProof records that the folders of dir at the paths marked have their marks at the start with
// this incarnation. It also adds that start to those which dir knows.
func StoreProof(dir string, self catalog.Identity, incarnation uint64, start Start, marked []string) error {
	var lines []string
	for _, folder := range marked {
		lines = append(lines, filepath.Base(folder))
	}
	known := append(KnownStarts(dir, self), string(start))
	lines = append(lines, known[max(len(known)-maxStarts, 0):]...)
	text := proofOf(self, incarnation) + strings.Join(lines, "\n") + "\n"
	return fileutil.WriteAtomic(filepath.Join(dir, ProofFile), []byte(text))
}

// WasMarked reports whether the last call of StoreProof had this incarnation, and listed folder.
func WasMarked(folder string, self catalog.Identity, incarnation uint64) bool {
	text, _ := os.ReadFile(filepath.Join(filepath.Dir(folder), ProofFile))
	lines, isCurrent := strings.CutPrefix(string(text), proofOf(self, incarnation))
	return isCurrent && slices.Contains(strings.Fields(lines), filepath.Base(folder))
}
