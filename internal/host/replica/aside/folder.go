package aside

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
)

// Dir is the name of the directory, within a data directory, that has the folders.
const Dir = "aside"

// ErrNotFound means that a data directory has no whole folder with that number.
var ErrNotFound = errors.New("no such folder is set aside")

// Folder is a whole folder.
type Folder struct {
	// Number begins at 1. A data directory never gives it to a second folder.
	Number int
	Path   string
	Record
}

// A stage is a step in the life of a folder. Its value is the pattern of the folder's name. A
// folder passes to the next stage by a rename, so a crash leaves it in exactly one.
type stage string

const (
	moving    stage = "%d.moving"
	linking   stage = "%d.linking"
	whole     stage = "%d"
	discarded stage = ".discarded-%d"
)

// place says where a folder is: in which data directory, and at which stage.
type place struct {
	dataDir string
	number  int
	stage   stage
}

func (p place) name() string { return fmt.Sprintf(string(p.stage), p.number) }
func (p place) path() string { return filepath.Join(p.dataDir, Dir, p.name()) }

func (p place) at(s stage) place {
	p.stage = s
	return p
}

func (p place) folder() Folder {
	return Folder{Number: p.number, Path: p.path(), Record: readRecord(p.path())}
}

// naming is held while a number is chosen or a folder is renamed. A listing could otherwise miss a
// folder, and give its number to another.
var naming sync.Mutex

// reached marks a step at which tests end the process.
var reached = crashpoint.Here

// scan returns the folders of all stages, by rising numbers. It ignores other names.
func scan(dataDir string) (found []place, _ error) {
	entries, err := os.ReadDir(filepath.Join(dataDir, Dir))
	if isAbsent(err) {
		return nil, nil
	}
	for _, e := range entries {
		for _, s := range []stage{moving, linking, whole, discarded} {
			p := place{dataDir: dataDir, stage: s}
			_, err := fmt.Sscanf(e.Name(), string(s), &p.number)
			if err == nil && p.number > 0 && p.name() == e.Name() {
				found = append(found, p)
			}
		}
	}
	slices.SortFunc(found, func(a, b place) int { return cmp.Compare(a.number, b.number) })
	return found, err
}

// isAbsent reports whether err says that a path leads to nothing.
func isAbsent(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// List returns the whole folders of a data directory, oldest first.
func List(dataDir string) (folders []Folder, _ error) {
	places, err := scan(dataDir)
	for _, p := range places {
		if p.stage == whole {
			folders = append(folders, p.folder())
		}
	}
	return folders, err
}

// Find returns the whole folder with that number, or ErrNotFound.
func Find(dataDir string, number int) (Folder, error) {
	p := place{dataDir, number, whole}
	_, err := os.Stat(p.path())
	if isAbsent(err) {
		err = fmt.Errorf("%w: %s", ErrNotFound, p.path())
	}
	if err != nil {
		return Folder{}, err
	}
	return p.folder(), nil
}

// begin durably creates an empty folder with the next number.
func begin(dataDir string, s stage) (place, error) {
	naming.Lock()
	defer naming.Unlock()
	places, err := scan(dataDir)
	if err != nil {
		return place{}, err
	}

	p := place{dataDir, 1, s}
	for _, other := range slices.Concat(places, placesOnVolumes(dataDir)) {
		p.number = max(p.number, other.number+1)
	}
	return p, makeDirs(dataDir, Dir, p.name())
}

// advance durably renames the folder to its name at stage s.
func (p place) advance(s stage) (place, error) {
	naming.Lock()
	defer naming.Unlock()
	next := p.at(s)
	if err := os.Rename(p.path(), next.path()); err != nil {
		return p, err
	}
	return next, fileutil.SyncDir(filepath.Join(p.dataDir, Dir))
}

// makeDirs durably creates the chain of directories below parent, as far as it is missing.
func makeDirs(parent string, chain ...string) error {
	for _, name := range chain {
		path := filepath.Join(parent, name)
		if err := fileutil.Mkdir(path); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
		if err := fileutil.SyncDir(parent); err != nil {
			return err
		}
		parent = path
	}
	return nil
}

// digits returns the folder's number as the name of a directory.
func (p place) digits() string { return strconv.Itoa(p.number) }
