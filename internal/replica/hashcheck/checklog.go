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

// checkLogFile has the CRC-32 of the rest, then the array [format, generation, checks]. The
// generation keeps a directory that was emptied from using earlier entries.
const (
	checkLogFile   = "checks"
	checkLogFormat = 1
)

// lastCheck is the last check of a replica that has come to a result, or that has failed.
type lastCheck struct {
	Group    wire.GroupID
	Index    wire.Index
	Disputed bool
	// KeptInService says that the replica was outvoted twice, but could not safely be discarded.
	KeptInService bool
}

type checkLogRecord struct {
	Generation wire.Generation
	Checks     []lastCheck // by rising groups
}

// checkLog has the last check of each replica. It saves a node from checking all its groups again
// after a restart. An entry that is lost costs one check, so they are written late. Any goroutine
// may call the methods, but only one may call save.
type checkLog struct {
	path       string
	generation wire.Generation

	mu      sync.Mutex // not held while the file is written
	byGroup map[wire.GroupID]lastCheck
	dirty   bool
}

// openCheckLog returns a usable log even with an error.
func openCheckLog(dir string, generation wire.Generation) (*checkLog, error) {
	n := &checkLog{
		path:       filepath.Join(dir, checkLogFile),
		generation: generation,
		byGroup:    map[wire.GroupID]lastCheck{},
	}
	b, err := os.ReadFile(n.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return n, nil
	case err != nil:
		return n, err
	case len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.ChecksumIEEE(b[crc32.Size:]):
		return n, errors.New("the checksum differs")
	}

	var file checkLogRecord
	err = codec.Unmarshal(b[crc32.Size:], &file, checkLogFormat)
	if err != nil || file.Generation != generation {
		return n, err
	}

	for _, entry := range file.Checks {
		n.byGroup[entry.Group] = entry
	}
	return n, nil
}

func (n *checkLog) of(g wire.GroupID) lastCheck {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.byGroup[g]
}

func (n *checkLog) set(entry lastCheck) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.byGroup[entry.Group], n.dirty = entry, true
}

// recordAttempt records a check at index that has had no result. What an earlier one has
// found stays.
func (n *checkLog) recordAttempt(g wire.GroupID, index wire.Index) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if entry := n.byGroup[g]; index > entry.Index {
		entry.Group, entry.Index = g, index
		n.byGroup[g], n.dirty = entry, true
	}
}

func (n *checkLog) forget(g wire.GroupID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if _, found := n.byGroup[g]; found {
		delete(n.byGroup, g)
		n.dirty = true
	}
}

func (n *checkLog) groups(has func(lastCheck) bool) (groups []wire.GroupID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for g, entry := range n.byGroup {
		if has(entry) {
			groups = append(groups, g)
		}
	}
	slices.Sort(groups)
	return groups
}

// save writes the log if it has changed, without the entries of replicas that are no longer here.
func (n *checkLog) save(isHere func(wire.GroupID) bool) error {
	n.mu.Lock()
	var all map[wire.GroupID]lastCheck
	if n.dirty {
		all, n.dirty = maps.Clone(n.byGroup), false
	}

	n.mu.Unlock()
	if all == nil {
		return nil
	}

	file := checkLogRecord{Generation: n.generation}
	for _, g := range slices.Sorted(maps.Keys(all)) {
		if isHere(g) {
			file.Checks = append(file.Checks, all[g])
		} else {
			n.forget(g)
		}
	}

	b := codec.Append(make([]byte, crc32.Size), &file, checkLogFormat)
	binary.BigEndian.PutUint32(b, crc32.ChecksumIEEE(b[crc32.Size:]))
	err := fileutil.WriteAtomic(n.path, b)
	if err != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.dirty = true
	}
	return err
}
