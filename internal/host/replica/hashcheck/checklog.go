package hashcheck

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/format/checksum"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// The replicas of a group regularly compare the hashes of their states, to detect one that has
// diverged. That is called a check. This file keeps the result of each local replica's last check,
// in a checkLog, and stores it in the data directory.
//
// The file checkLogFile has a CRC-32 of the rest, and then the array [format, generation, checks].
// The generation identifies the node's data directory, and changes when the node is emptied and
// joins again. A file of another generation is ignored, because it is about other replicas.
const (
	checkLogFile   = "checks"
	checkLogFormat = 1
)

// lastCheck records the last check of a replica, which compared the states at the log index Index.
// A check that ended without a result is recorded too (recordAttempt).
type lastCheck struct {
	Group wire.GroupID
	Index wire.Index
	// Disputed says that the replicas differed, and that no hash had a majority.
	Disputed bool
	// KeptInService says that this replica has diverged, but still serves. In two checks, a
	// majority of the replicas has agreed on a hash that differs from this one's. Such a replica is
	// normally discarded and rebuilt, but discarding this one was not safe.
	KeptInService bool
}

// checkLogRecord is the content of the file.
type checkLogRecord struct {
	Generation wire.Generation
	Checks     []lastCheck // sorted by Group
}

// checkLog holds the last check of each replica. It saves a node from checking all its groups again
// after a restart. A lost entry only costs one more check, so the file is written lazily. Any
// goroutine may call the methods, but only one may call save.
type checkLog struct {
	path       string
	generation wire.Generation

	mu      sync.Mutex // not held while the file is written
	byGroup map[wire.GroupID]lastCheck
	dirty   bool
}

// openCheckLog reads the file in dir. With an error it still returns a usable, empty log.
func openCheckLog(dir string, generation wire.Generation) (*checkLog, error) {
	l := &checkLog{
		path:       filepath.Join(dir, checkLogFile),
		generation: generation,
		byGroup:    map[wire.GroupID]lastCheck{},
	}
	b, err := os.ReadFile(l.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return l, nil
	case err != nil:
		return l, err
	}
	body, err := checksum.IEEE.Verify(b)
	if err != nil {
		return l, err
	}

	var file checkLogRecord
	err = codec.Unmarshal(body, &file, checkLogFormat)
	if err != nil || file.Generation != generation {
		return l, err
	}

	for _, entry := range file.Checks {
		l.byGroup[entry.Group] = entry
	}
	return l, nil
}

// of returns the last check of g, or the zero value if there is none.
func (l *checkLog) of(g wire.GroupID) lastCheck {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.byGroup[g]
}

func (l *checkLog) set(entry lastCheck) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byGroup[entry.Group] = entry
	l.dirty = true
}

// recordAttempt records a check at index that had no result. The findings of an earlier check
// are kept.
func (l *checkLog) recordAttempt(g wire.GroupID, index wire.Index) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if entry := l.byGroup[g]; index > entry.Index {
		entry.Group, entry.Index = g, index
		l.byGroup[g] = entry
		l.dirty = true
	}
}

func (l *checkLog) forget(g wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, found := l.byGroup[g]; found {
		delete(l.byGroup, g)
		l.dirty = true
	}
}

// groups returns the sorted ids of the groups whose last check satisfies the predicate matches.
func (l *checkLog) groups(matches func(lastCheck) bool) (groups []wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for g, entry := range l.byGroup {
		if matches(entry) {
			groups = append(groups, g)
		}
	}
	slices.Sort(groups)
	return groups
}

// save writes the file if the log has changed since the last save. It drops the entries of groups
// for which isHere reports that this node has no replica.
func (l *checkLog) save(isHere func(wire.GroupID) bool) error {
	l.mu.Lock()
	var all map[wire.GroupID]lastCheck
	if l.dirty {
		all = maps.Clone(l.byGroup)
		l.dirty = false
	}
	l.mu.Unlock()
	if all == nil {
		return nil
	}

	file := checkLogRecord{Generation: l.generation}
	for _, g := range slices.Sorted(maps.Keys(all)) {
		if isHere(g) {
			file.Checks = append(file.Checks, all[g])
		} else {
			l.forget(g)
		}
	}

	err := fileutil.WriteAtomic(l.path, checksum.IEEE.Prepend(codec.Marshal(&file, checkLogFormat)))
	if err != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.dirty = true
	}
	return err
}
