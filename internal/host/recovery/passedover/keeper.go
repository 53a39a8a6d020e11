// Package passedover sets aside a node's replicas that a recovery does not take
// (internal/host/recovery/DESIGN.md#passed-over-replicas).
//
// After a recovery, a group has a history that such a replica is no part of. The node then removes
// the replica or overwrites its log, as it may within one history. So before the recovery acts,
// Keeper makes a folder of package aside, which is a data directory with only those replicas:
//
//	catalog.db    a copy of the node's catalog
//	log/          a new log with copies of their entries, and links to the damaged files of the old
//	snap/         links to their snapshots
//	keyspaces/    links to their files, or copies of those that stay in use
//	machines/     copies of the directories of their DiskMachines, or links to a stray's files
//	passed-over   one line for each replica, by which a repeated recovery knows that it is kept
//
// Sweeper makes the same kind of folder for files that the node's catalog cannot account for.
//
// # Files
//
//	keeper.go     Keeper: which replicas need a folder
//	folder.go     filling the folder
//	directory.go  the directory of a DiskMachine
//	strays.go     Sweeper: what becomes of the files that no replica uses
package passedover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	listName    = "passed-over"
	keyspaceDir = "keyspaces"
	// A keyspace's file is named by its group and liveSuffix. damagedSuffix begins the suffix of
	// one that the node keeps until its replacement has caught up.
	liveSuffix    = ".tree"
	damagedSuffix = ".tree.damaged"
)

// Fate says what a recovery does to a replica. The numbers are sent between nodes.
type Fate uint8

const (
	// Continues says that the replica is part of the recovered history. Only the files of
	// an earlier replica are passed over, if there are any.
	Continues Fate = iota
	// Ends says that the replica is removed.
	Ends
	// Overwritten says that the replica goes on, but loses the end of its log.
	Overwritten
)

// Replica names a node's replica, and what becomes of it.
type Replica struct {
	Group wire.GroupID
	Fate  Fate
}

// Log is the part of a node's log store that a Keeper reads.
type Log interface {
	State(wire.GroupID) (wire.GroupState, bool)
	Term(wire.GroupID, wire.Index) (wire.Term, error)
	Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
}

// Keeper sets aside the replicas of one running node. It is safe for concurrent use.
//
// Invariants:
//   - Keep holds turn, so two recoveries do not make a folder each.
//   - A replica counts as kept only once its folder is whole and durable.
//   - A file that the recovered group may write to is copied, since a link shares the writes.
type Keeper struct {
	// timeline ends with the node. A folder is finished even if the caller has stopped waiting,
	// since a large one would otherwise never be.
	life context.Context
	dir  string
	log  Log
	view func() *catalog.View
	turn chan struct{}
	// machines is set by Beside.
	machines Machines
}

// New returns the Keeper of the data directory dir.
func New(life context.Context, dir string, log Log, view func() *catalog.View) *Keeper {
	return &Keeper{life: life, dir: dir, log: log, view: view, turn: make(chan struct{}, 1)}
}

// Beside lets k pause the node's machines, and returns k. Keep needs that for any replica with a
// directory.
func (k *Keeper) Beside(machines Machines) *Keeper {
	k.machines = machines
	return k
}

// Outcome is the result of Keep.
type Outcome struct {
	// Folder is the new folder, or "" if none was needed or could be made. Kept are its groups.
	Folder string
	Kept   []wire.GroupID
	// Failed are the groups whose replicas have data that is not set aside, and Err says why.
	Failed []wire.GroupID
	Err    error
}

// holding is what the node has of a replica.
type holding struct {
	Replica
	log    wire.GroupState
	hasLog bool
	// files are the names in keyspaceDir.
	files []string
	// directory is noDirectory unless a DiskMachine may have left a state.
	directory directoryUse
	// snapshots are the paths of its snapshots, relative to the data directory.
	snapshots []string
	// line identifies the replica's state in the file listName. It is empty for a stray, which
	// leaves its place and so is never met again.
	line string
}

// hasState reports whether h has a keyspace's file or a machine's directory.
func (h *holding) hasState() bool { return len(h.files) > 0 || h.directory != noDirectory }

// Keep makes one folder for those of replicas that have data which no folder has yet. An error
// means that it cannot tell which those are.
func (k *Keeper) Keep(ctx context.Context, replicas []Replica) (out Outcome, _ error) {
	select {
	case k.turn <- struct{}{}:
		defer func() { <-k.turn }()
	case <-ctx.Done():
		return out, fmt.Errorf("it is still setting files aside: %w", context.Cause(ctx))
	}

	view := k.view()
	due, err := k.unkept(view, replicas)
	if err != nil || len(due) == 0 {
		return out, err
	}
	snapshots, err := snapshotstream.ListDir(k.dir)
	if err != nil {
		return out, err
	}

	var taken []holding
	for _, h := range due {
		reach, err := h.addSnapshots(k.dir, snapshots)
		if err != nil {
			return out, err
		}
		if k.needsOwnFiles(view, &h, reach) {
			out.Failed, out.Err = append(out.Failed, h.Group), ErrOwnFiles
			continue
		}
		taken = append(taken, h)
		out.Kept = append(out.Kept, h.Group)
	}
	if len(taken) == 0 {
		return out, nil
	}

	folder, err := k.makeFolder(aside.Recovery, view, taken)
	if slices.ContainsFunc(taken, func(h holding) bool { return h.directory == copyDirectory }) {
		// The recovery's next step needs those replicas in service.
		k.machines.AwaitResumed(ctx, out.Kept)
	}
	if err != nil {
		return Outcome{Failed: slices.Concat(out.Failed, out.Kept), Err: err}, nil
	}
	out.Folder = folder.Path
	return out, nil
}

// ErrOwnFiles is the one failure of Keep that no repetition can mend.
var ErrOwnFiles = errors.New("the state is only in the files of the program's own state machine")

// needsOwnFiles reports whether the state of h is only in files of an embedder's machine. The node
// cannot read those while the replica is out of service. Its snapshots reach the index reach. A
// DiskMachine has no record of ownership, and so never counts.
func (k *Keeper) needsOwnFiles(view *catalog.View, h *holding, reach wire.Index) bool {
	logIsIntact := h.hasLog && h.log.Err == nil
	if logIsIntact && h.Fate == Overwritten {
		return false // the machine stays, and only entries that it has not applied are lost
	}
	canBeReplayed := logIsIntact && h.log.First <= reach+1
	return view.NameOf(h.Group) == "" && !canBeReplayed && machinestate.OwnershipIn(k.dir).Has(h.Group)
}

// unkept returns what the node has of those replicas that have data, and are in no folder.
func (k *Keeper) unkept(view *catalog.View, replicas []Replica) (due []holding, _ error) {
	files, err := k.keyspaceFiles()
	if err != nil {
		return nil, err
	}
	kept, err := k.keptLines()
	if err != nil {
		return nil, err
	}

	for _, r := range replicas {
		h := holding{Replica: r}
		if view.NameOf(r.Group) != "" {
			h.files = files[r.Group]
		}
		if r.Fate == Continues {
			h.files = k.unusedAmong(r.Group, h.files)
		} else {
			h.log, h.hasLog = k.log.State(r.Group)
		}
		if r.Fate != Continues && k.directories().HasState(r.Group) {
			// Even a replica that ends may run again, if the recovery is not finished.
			h.directory = copyDirectory
		}
		if !h.hasState() && h.log.Last == 0 && h.log.Err == nil {
			continue
		}

		// A recovery ends with a change of the members, so a later recovery gives another line.
		g, _ := view.FindGroup(r.Group)
		last := k.lastNonEmpty(r.Group, &h.log)
		lastTerm, _ := k.log.Term(r.Group, last)
		h.line = fmt.Sprintf("group %d fate %d members %d last %d term %d",
			r.Group, r.Fate, g.Members.Index, last, lastTerm)
		if !kept[h.line] {
			kept[h.line] = true
			due = append(due, h)
		}
	}
	return due, nil
}

// lastNonEmpty returns the end of a log without the empty entries that elections have appended.
// Those are not worth another folder, and copying a directory can itself cause an election.
func (k *Keeper) lastNonEmpty(id wire.GroupID, log *wire.GroupState) wire.Index {
	last := log.Last
	for ; last >= max(log.First, 1); last-- {
		entries, err := k.log.Entries(id, nil, last, last+1, 1)
		if err != nil || len(entries) == 0 || entries[0].Kind != wire.EntryEmpty {
			break
		}
	}
	return last
}

// addSnapshots adds the group's snapshots among all, and returns how far the intact ones reach.
func (h *holding) addSnapshots(dir string, all []snapshotstream.Listed) (reach wire.Index, _ error) {
	for _, s := range all {
		if s.Group != h.Group || h.Fate == Continues {
			continue
		}
		path, err := filepath.Rel(dir, s.Path)
		if err != nil {
			return 0, err
		}
		h.snapshots = append(h.snapshots, path)
		if s.Err == nil {
			reach = max(reach, s.Header.Index)
		}
	}
	return reach, nil
}

// keptLines returns the lines of the file listName in all folders.
func (k *Keeper) keptLines() (map[string]bool, error) {
	folders, err := aside.List(k.dir)
	lines := map[string]bool{}
	for _, f := range folders {
		// A list that cannot be read only costs a second folder.
		list, _ := os.ReadFile(filepath.Join(f.Path, listName))
		for line := range strings.Lines(string(list)) {
			lines[strings.TrimSuffix(line, "\n")] = true
		}
	}
	return lines, err
}

// WithUnusedFiles returns the groups of which the node keeps the file of an earlier replica.
func (k *Keeper) WithUnusedFiles() map[wire.GroupID]bool {
	files, _ := k.keyspaceFiles() // This only describes a plan. Keep does not overlook the error.
	groups := map[wire.GroupID]bool{}
	for id, names := range files {
		groups[id] = len(k.unusedAmong(id, names)) > 0
	}
	return groups
}

// unusedAmong returns those of a keyspace's files that are an earlier replica's: the damaged ones,
// and all if the node has no log of the group.
func (k *Keeper) unusedAmong(id wire.GroupID, names []string) []string {
	_, hasLog := k.log.State(id)
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return hasLog && !isDamaged(name) })
}

func isDamaged(name string) bool { return strings.Contains(name, damagedSuffix) }

// keyspaceFiles returns the names of each keyspace's file and of its damaged files.
func (k *Keeper) keyspaceFiles() (map[wire.GroupID][]string, error) {
	entries, err := os.ReadDir(filepath.Join(k.dir, keyspaceDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	files := map[wire.GroupID][]string{}
	for _, e := range entries {
		number, _, _ := strings.Cut(e.Name(), ".")
		id, notOurs := strconv.ParseUint(number, 10, 63)
		if notOurs == nil && (e.Name() == number+liveSuffix || strings.HasPrefix(e.Name(), number+damagedSuffix)) {
			files[wire.GroupID(id)] = append(files[wire.GroupID(id)], e.Name())
		}
	}
	return files, err
}
