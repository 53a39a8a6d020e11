package hashcheck

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// EvidenceDir is the directory, below the data directory, that holds the evidence of diverged
// replicas.
//
// In a check, each replica of a group hashes its state, and the hashes are compared as votes. A
// replica that a majority outvotes has diverged. It is taken out of service and rebuilt, which
// destroys the wrong state. So the node first saves up to three files for the group:
//   - the state, a copy of the bytes that were hashed;
//   - the report, which lists all votes;
//   - the marker, which keeps the replica out of service after a restart.
//
// A group that has a report or a state is called a case. Only an operator removes a report or a
// state, and nothing overwrites them. The node removes the marker before it creates the next
// replica.
const EvidenceDir = "diverged"

// The name of each file is the group's id followed by one of these suffixes, as in "7.txt".
const (
	// reportSuffix names the report: a text for the operator, with all hashes.
	reportSuffix = ".txt"
	// stateSuffix names the state: the bytes whose hash was outvoted.
	stateSuffix = ".state"
	// markerSuffix names the marker: a file which says that a replica has diverged. Without it, a
	// restart would put that replica back into service, from its own file or snapshot.
	//
	// The marker holds, in decimal, the log index at which the replica was added to its group
	// (called "since" in this file). The index distinguishes the replica from a later one on the
	// same node. That is needed because a release without checks can create the later replica and
	// leave the marker behind. An empty marker was made by an operator, and applies to whichever
	// replica is there.
	markerSuffix = ".out"
)

const (
	// maxStates bounds the number of state files on a node. One fault may hit thousands of groups,
	// and the states of a few are enough to investigate it.
	maxStates = 8
	// A state is kept only if the disk still has room afterwards for minFreeBytes and for
	// freeCopies further copies of the state. Those copies are the snapshot and the file of the
	// rebuilt replica.
	minFreeBytes = 1 << 30
	freeCopies   = 2
	// syncBytes is how much of a state is written between two syncs, because one large sync would
	// delay the syncs of the log.
	syncBytes = 4 << 20
)

// evidence manages the directory EvidenceDir. Its methods are safe for concurrent use.
type evidence struct {
	dir  string
	free func(dir string) (int64, error) // fileutil.FreeSpace, except in tests
	// listed is the latest listing of the directory. Writers hold mu. Readers do not, so they never
	// wait for the disk.
	listed atomic.Pointer[listing]
	// mu is held while the directory changes. The method keep writes a marker only while the
	// replica is in service, and unmark runs after its removal, before the next replica is created.
	// Both take mu, so no marker can appear after unmark has run.
	mu sync.Mutex
	// maybeUnlistedMarker is set while a marker may exist that is not in e.listed yet. While it is
	// unset, unmark can trust e.listed and need not take mu.
	maybeUnlistedMarker atomic.Bool
}

// listing is the content of the directory at one moment.
type listing struct {
	groupsWithEvidence []wire.GroupID          // the groups with a report or a state, sorted
	states             int                     // how many of them have a state
	markers            map[wire.GroupID]string // the text of each marker
	unfinished         []string                // the names of the files that were never finished
}

// isMarked reports whether a marker applies to the replica of g that was added at index since. Once
// a replica is due for deletion, the catalog has forgotten that index, and since is wire.MaxNumber.
// Any marker of the group then applies.
func (l *listing) isMarked(g wire.GroupID, since wire.Index) bool {
	text, marked := l.markers[g]
	return marked && (text == "" || text == markerText(since) || since == wire.MaxNumber)
}

func markerText(since wire.Index) string { return strconv.FormatUint(uint64(since), 10) }

// checkCanKeep returns an error if g already has a case, or if the node has maxStates states. No
// state of g can then be kept until an operator removes files.
func (l *listing) checkCanKeep(g wire.GroupID) error {
	switch {
	case slices.Contains(l.groupsWithEvidence, g):
		return errors.New("the evidence of an earlier divergence of its group is still on this node")
	case l.states >= maxStates:
		return fmt.Errorf("the node already keeps the diverged states of %d other groups", l.states)
	}
	return nil
}

func list(dir string) (*listing, error) {
	files, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	l := &listing{markers: map[wire.GroupID]string{}}
	for _, f := range files {
		number, suffix, _ := strings.Cut(f.Name(), ".")
		g, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			continue
		}

		switch "." + suffix {
		case stateSuffix:
			l.states++
			fallthrough
		case reportSuffix:
			l.groupsWithEvidence = append(l.groupsWithEvidence, wire.GroupID(g))
		case markerSuffix:
			text, err := os.ReadFile(filepath.Join(dir, f.Name()))
			if err != nil {
				return nil, err // without its marker, a replica that differs would serve again
			}
			l.markers[wire.GroupID(g)] = strings.TrimSpace(string(text))
		case stateSuffix + unfinishedSuffix:
			l.unfinished = append(l.unfinished, f.Name())
		}
	}
	slices.Sort(l.groupsWithEvidence)
	l.groupsWithEvidence = slices.Compact(l.groupsWithEvidence)
	return l, nil
}

// MarkedIn reads the data directory of a stopped node. It returns, sorted, the groups whose replica
// has diverged and has not been rebuilt. Their logs are intact, but their snapshots and machines'
// files are not. since returns the index at which the directory's replica of a group was added, as
// Node.Since does.
func MarkedIn(dataDir string, since func(wire.GroupID) wire.Index) ([]wire.GroupID, error) {
	l, err := list(filepath.Join(dataDir, EvidenceDir))
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.markers)), func(g wire.GroupID) bool {
		return !l.isMarked(g, since(g))
	}), nil
}

// MarkerPath returns the path of a group's marker, the file that MarkedIn looks for.
func MarkerPath(dataDir string, g wire.GroupID) string {
	return (&evidence{dir: filepath.Join(dataDir, EvidenceDir)}).path(g, markerSuffix)
}

func openEvidence(dataDir string) (*evidence, error) {
	e := &evidence{dir: filepath.Join(dataDir, EvidenceDir), free: fileutil.FreeSpace}
	if err := e.refresh(); err != nil {
		return nil, err
	}
	for _, name := range e.listed.Load().unfinished {
		_ = os.Remove(filepath.Join(e.dir, name)) // it only takes space
	}
	return e, nil
}

func (e *evidence) path(g wire.GroupID, suffix string) string {
	return filepath.Join(e.dir, strconv.FormatUint(uint64(g), 10)+suffix)
}

func (e *evidence) refresh() error {
	l, err := list(e.dir)
	if err == nil {
		e.listed.Store(l)
	}
	return err
}

func (e *evidence) makeDir() error {
	if err := fileutil.MkdirAll(e.dir); err != nil {
		return err
	}
	return fileutil.SyncDir(filepath.Dir(e.dir))
}

func (e *evidence) removeMarker(g wire.GroupID) error {
	if err := os.Remove(e.path(g, markerSuffix)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// keep stores the state, the report and the marker of this node's replica of g, in that order. It
// stops at the first failure. sample is the request for which the replica wrote out its state, and
// tells whether that replica is still in service. own is this node's vote, and votes are those to
// list in the report.
func (e *evidence) keep(
	g wire.GroupID,
	since wire.Index,
	sample Sample,
	own vote,
	votes []vote,
	state *stateCopy,
) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := cmp.Or(e.refresh(), e.listed.Load().checkCanKeep(g)); err != nil {
		return err
	}
	if err := state.commit(); err != nil {
		return fmt.Errorf("its state cannot be kept: %w", err)
	}

	e.maybeUnlistedMarker.Store(true)
	report := fmt.Sprintf(
		"At %s the replica of group %d on node %d differed from a majority for the second time in a row.\n"+
			"Its state is in %s.\n\n%s\n",
		time.Now().UTC().Format(time.RFC3339),
		g,
		own.Node,
		filepath.Base(state.path),
		strings.Join(describe(votes), "\n"),
	)
	err := fileutil.WriteAtomic(e.path(g, reportSuffix), []byte(report))
	if err == nil && sample.InService() {
		err = fileutil.WriteAtomic(e.path(g, markerSuffix), []byte(markerText(since)+"\n"))
	}
	listErr := e.refresh()
	e.maybeUnlistedMarker.Store(listErr != nil)
	return errors.Join(err, listErr)
}

// describe returns a line for each vote.
func describe(votes []vote) (lines []string) {
	for _, v := range votes {
		lines = append(lines, fmt.Sprintf("node %d: index %d, format %q, SHA-256 %s", v.Node, v.Index, v.Format, v.Sum))
	}
	return lines
}

// unmark durably removes the marker of g, if there is one.
func (e *evidence) unmark(g wire.GroupID) error {
	if _, marked := e.listed.Load().markers[g]; !marked && !e.maybeUnlistedMarker.Load() {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.removeMarker(g); err != nil {
		return err
	}
	if err := fileutil.SyncDir(e.dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return e.refresh()
}

// cleanUp removes the markers of deleted groups. It also lists the directory again, to notice the
// files that an operator has removed.
func (e *evidence) cleanUp(deleted func(wire.GroupID) bool) (err error) {
	l := e.listed.Load()
	if len(l.groupsWithEvidence)+len(l.markers) == 0 {
		return nil
	}
	groups := slices.DeleteFunc(slices.Collect(maps.Keys(l.markers)), func(g wire.GroupID) bool {
		return !deleted(g)
	})
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, g := range groups {
		err = cmp.Or(err, e.removeMarker(g))
	}
	return cmp.Or(err, e.refresh())
}

// unfinishedSuffix is appended to the name of a state file until the file is complete.
const unfinishedSuffix = ".new"

// stateCopy writes a replica's state to a file while the state is hashed. If the writing fails, the
// hashing goes on. One goroutine at a time may call its methods. write, commit and discard may be
// called on a nil stateCopy.
type stateCopy struct {
	evidence        *evidence
	path            string
	file            *os.File // nil before the first write, and after discard
	bytes, unsynced int64
	err             error // the reason why copying was given up, or nil
}

// newCopy returns a stateCopy for the state of g. It does not touch the disk.
func (e *evidence) newCopy(g wire.GroupID) *stateCopy {
	return &stateCopy{
		evidence: e,
		path:     e.path(g, stateSuffix),
		err:      e.listed.Load().checkCanKeep(g),
	}
}

func (c *stateCopy) write(p []byte) {
	if c == nil || c.err != nil {
		return
	}
	c.err = c.append(p)
	if c.err != nil {
		c.discard()
	}
}

// append writes p to the file, which it creates on the first call. It syncs after every syncBytes.
// It checks the free space before the first write and after each sync.
func (c *stateCopy) append(p []byte) (err error) {
	c.bytes += int64(len(p))
	if c.unsynced == 0 {
		_, err := fileutil.CheckSpace(c.evidence.free, filepath.Dir(c.evidence.dir), minFreeBytes+freeCopies*c.bytes)
		if err != nil {
			return err
		}
	}
	if c.file == nil {
		if err := c.evidence.makeDir(); err != nil {
			return err
		}
		c.file, err = fileutil.OpenFile(c.path+unfinishedSuffix, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
		if err != nil {
			return err
		}
	}

	if _, err := c.file.Write(p); err != nil {
		return err
	}
	c.unsynced += int64(len(p))
	if c.unsynced < syncBytes {
		return nil
	}
	c.unsynced = 0
	return c.file.Sync()
}

// commit syncs the file and renames it to its final name. The caller syncs the directory.
func (c *stateCopy) commit() error {
	if c == nil {
		return errors.New("it was not copied")
	}
	c.write(nil) // creates the file of an empty state, which has had no write
	if c.err != nil {
		return c.err
	}
	if err := c.file.Sync(); err != nil {
		return err
	}
	return os.Rename(c.file.Name(), c.path)
}

// discard closes the file, and removes it unless it is committed.
func (c *stateCopy) discard() {
	if c != nil && c.file != nil {
		_ = c.file.Close()
		_ = os.Remove(c.file.Name()) // the next start removes what is left
		c.file = nil
	}
}
