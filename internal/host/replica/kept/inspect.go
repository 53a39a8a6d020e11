package kept

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	// lockWait is how long to wait for the lock on a folder's catalog.
	lockWait = 200 * time.Millisecond
	// inspectAgainAfter is when a folder that could not be read is tried again.
	inspectAgainAfter = 10 * time.Minute
)

// contents is what an entry has. It never changes.
type contents struct {
	bytes int64
	// groups is sorted by id, and leaves out group 0.
	groups []heldGroup
	// catalog is the folder's own catalog, or nil if it has none that can be read.
	catalog *catalog.View
	// hasNodesLog says that a folder has files of the log that all groups of the node have shared.
	hasNodesLog bool
	// problem says why groups may be incomplete.
	problem   error
	inspected time.Time
}

// heldGroup describes the commands or the state that an entry holds for one group.
type heldGroup struct {
	id              wire.GroupID
	hasKeyspaceFile bool
	hasCommands     bool
}

// isDue reports whether the folder e is to be inspected although it has not changed.
func (e *entry) isDue() bool {
	c := e.contents
	return c == nil || (c.problem != nil && time.Since(c.inspected) >= inspectAgainAfter)
}

var (
	// keyspaceFile matches a keyspace's file within a folder, also a damaged one.
	keyspaceFile = regexp.MustCompile(`^` + keyspaceDir + `/(\d+)\.tree(?:\.damaged.*)?$`)
	// divergedState matches the state of a diverged replica within a folder.
	divergedState = regexp.MustCompile(`^` + hashcheck.EvidenceDir + `/(\d+)\.state$`)
)

// groupIn returns the group whose number pattern finds in a path.
func groupIn(relative string, pattern *regexp.Regexp) (wire.GroupID, bool) {
	match := pattern.FindStringSubmatch(relative)
	if match == nil {
		return 0, false
	}
	return parseGroup(match[1])
}

// IsDamagedLog reports whether a path within a folder is that of a damaged file of the node's log,
// which a recovery has kept and which nothing reads.
func IsDamagedLog(relative string) bool {
	return path.Dir(relative) == "log" && path.Ext(relative) == ".kept"
}

// IsMachineFile reports whether a path within a folder is that of a DiskMachine's file, which only
// the embedding program can read.
func IsMachineFile(relative string) bool {
	return strings.HasPrefix(relative, machinestate.DirectoriesFolder+"/")
}

// inspect finds the groups that have data in a folder. It goes by the files and not by the folder's
// catalog, which may be missing, and also lists groups that the node had no replica of.
func inspect(made aside.Folder) *contents {
	folder := made.Path
	c := &contents{inspected: time.Now()}
	held := map[wire.GroupID]heldGroup{}

	logged, logErr := groupsWithCommands(filepath.Join(folder, "log"))
	snapshots, snapshotErr := snapshotstream.ListDir(folder)
	for _, s := range snapshots {
		held[s.Group] = heldGroup{id: s.Group}
	}
	walkErr := walk(folder, "", 0, func(relative string, info fs.FileInfo) {
		c.bytes += fileutil.SpaceOf(info)
		// A recovery writes a new log with only its groups, and adds the damaged files of the
		// node's.
		if IsDamagedLog(relative) || (path.Dir(relative) == "log" && made.Why.TakesNodesLog()) {
			c.hasNodesLog = true
		}
		if id, found := groupIn(relative, keyspaceFile); found {
			held[id] = heldGroup{id: id, hasKeyspaceFile: true}
		} else if id, found := groupIn(relative, divergedState); found {
			held[id] = heldGroup{id: id, hasKeyspaceFile: held[id].hasKeyspaceFile}
		}
	})
	directories := machinestate.DirectoriesIn(folder)
	withDirectory, directoryErr := directories.Groups()
	for _, id := range withDirectory {
		if directories.HasState(id) {
			held[id] = heldGroup{id: id, hasKeyspaceFile: held[id].hasKeyspaceFile}
		}
	}
	c.problem = cmp.Or(walkErr, logErr, snapshotErr, directoryErr)

	for _, id := range logged {
		held[id] = heldGroup{id: id, hasKeyspaceFile: held[id].hasKeyspaceFile, hasCommands: true}
	}
	delete(held, wire.MetadataGroup)
	for _, id := range slices.Sorted(maps.Keys(held)) {
		c.groups = append(c.groups, held[id])
	}
	if view, err := catalog.Inspect(filepath.Join(folder, "catalog.db"), lockWait); err == nil && view.Born {
		c.catalog = view
	}
	return c
}

// groupsWithCommands returns the groups whose log in dir has a command, or may have one.
func groupsWithCommands(dir string) (ids []wire.GroupID, _ error) {
	log, err := logstore.OpenReader(dir, func(logstore.Corrupted) {})
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer log.Close() // it is only read

	for _, state := range log.Groups() {
		if mayHaveCommands(log, &state) {
			ids = append(ids, state.Group)
		}
	}
	return ids, nil
}

// mayHaveCommands is false only for an intact log whose entries are all Raft's own.
func mayHaveCommands(log *logstore.Reader, state *wire.GroupState) bool {
	if state.Err != nil || state.First > 1 {
		return true
	}
	const batchBytes = 4 << 10
	isCommand := func(e wire.Entry) bool { return e.Kind == wire.EntryData }
	for next := wire.Index(1); next <= state.Last; {
		entries, err := log.Entries(state.Group, nil, next, state.Last+1, batchBytes)
		if err != nil || len(entries) == 0 || slices.ContainsFunc(entries, isCommand) {
			return true
		}
		next += wire.Index(len(entries))
	}
	return false
}
