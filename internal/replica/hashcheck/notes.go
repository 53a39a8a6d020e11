package hashcheck

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// notesFile has the CRC-32 of the rest, then the array [format, generation, notes]. The generation keeps a directory that was
// emptied from using earlier notes.
const (
	notesFile   = "checks"
	notesFormat = 1
)

// note is the last check of a replica that has come to a result, or that has failed.
type note struct {
	Group    wire.GroupID
	Index    wire.Index
	Disputed bool
	// Spared says that the replica was outvoted twice, but could not safely be discarded.
	Spared bool
}

type notesRecord struct {
	Generation wire.Generation
	Notes      []note // by rising groups
}

// notes save a node from checking all its groups again after a restart. A note that is lost costs one check, so they are written
// late. Any goroutine may call the methods, but only one save.
type notes struct {
	path       string
	generation wire.Generation

	mu      sync.Mutex // not held while the file is written
	byGroup map[wire.GroupID]note
	dirty   bool
}

// openNotes returns usable notes even with an error.
func openNotes(dir string, generation wire.Generation) (*notes, error) {
	n := &notes{path: filepath.Join(dir, notesFile), generation: generation, byGroup: map[wire.GroupID]note{}}
	b, err := os.ReadFile(n.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return n, nil
	case err != nil:
		return n, err
	case len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.ChecksumIEEE(b[crc32.Size:]):
		return n, errors.New("the checksum differs")
	}
	var file notesRecord
	if err := codec.Unmarshal(b[crc32.Size:], &file, notesFormat); err != nil || file.Generation != generation {
		return n, err
	}
	for _, one := range file.Notes {
		n.byGroup[one.Group] = one
	}
	return n, nil
}

func (n *notes) of(g wire.GroupID) note {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.byGroup[g]
}

func (n *notes) set(one note) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.byGroup[one.Group], n.dirty = one, true
}

// attempt notes a check at index that has had no result. What an earlier one has found stays.
func (n *notes) attempt(g wire.GroupID, index wire.Index) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if one := n.byGroup[g]; index > one.Index {
		one.Group, one.Index = g, index
		n.byGroup[g], n.dirty = one, true
	}
}

func (n *notes) forget(g wire.GroupID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, noted := n.byGroup[g]; noted {
		delete(n.byGroup, g)
		n.dirty = true
	}
}

func (n *notes) groups(has func(note) bool) (groups []wire.GroupID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for g, one := range n.byGroup {
		if has(one) {
			groups = append(groups, g)
		}
	}
	slices.Sort(groups)
	return groups
}

// save writes the notes if they have changed, without those of replicas that are no longer here.
func (n *notes) save(isHere func(wire.GroupID) bool) error {
	n.mu.Lock()
	var all map[wire.GroupID]note
	if n.dirty {
		all, n.dirty = maps.Clone(n.byGroup), false
	}
	n.mu.Unlock()
	if all == nil {
		return nil
	}
	file := notesRecord{Generation: n.generation}
	for _, g := range slices.Sorted(maps.Keys(all)) {
		if isHere(g) {
			file.Notes = append(file.Notes, all[g])
		} else {
			n.forget(g)
		}
	}
	b := codec.Append(make([]byte, crc32.Size), &file, notesFormat)
	binary.BigEndian.PutUint32(b, crc32.ChecksumIEEE(b[crc32.Size:]))
	err := fileutil.WriteAtomic(n.path, b)
	if err != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.dirty = true
	}
	return err
}
