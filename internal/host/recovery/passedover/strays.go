package passedover

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// A stray is the data of a group that the node's catalog cannot account for, as when the catalog's
// disk has gone back to an image and the volume of the keyspaces has not. It may be the last copy.
// An old catalog also gives the group's id to the next new group, whose replica would erase it.

// fileSuffixes follow the group in the names of a keyspace's files that have a state.
var fileSuffixes = []string{liveSuffix, damagedSuffix, damagedSuffix + "-again"}

// Snapshots is the part of a node's store of snapshots that a Sweeper uses.
type Snapshots interface {
	Groups() []wire.GroupID
	Newest(wire.GroupID) (snapshotstream.Header, bool)
	Drop(wire.GroupID) error
}

// Sweeper decides on the files that no replica of a node uses. It removes those that the catalog
// proves to be outdated, and sets the strays aside.
type Sweeper struct {
	Keeper    *Keeper
	Snapshots Snapshots
	// CommitLog writes to the log that Keeper reads.
	CommitLog func([]wire.LogUpdate) error
	// Keyspaces is false for a program without keyspaces, whose folder "keyspaces" may be its own.
	Keyspaces bool
	// FileIndex returns the last entry that a keyspace's file has applied, or 0 if it cannot tell.
	FileIndex func(wire.GroupID) wire.Index
	// SetAsideIfForeign renames a keyspace's file that is another cluster's or group's.
	SetAsideIfForeign func(wire.GroupID) error
	// Kept is told of each new folder, and NotRemoved of outdated files that have stayed.
	Kept       func(aside.Folder, []wire.GroupID)
	NotRemoved func(wire.GroupID, error)
}

// verdict is what becomes of a group's files.
type verdict int

const (
	// stays leaves them to the group's present or next replica, or to the steward.
	stays verdict = iota
	// deleted and movedAway are outdated. But a group that has moved may have lost its members
	// since, so its files go only once it shows a quorum, as a former member's replica does.
	deleted
	movedAway
	stray
	// aheadOfLog is a keyspace's file with entries that its log has lost. A folder gets a link to
	// it, since peers that have lost them too would replace it. But it also stays, because it keeps
	// a replica out of service that has forgotten what it has acknowledged.
	aheadOfLog
)

// SweepAll decides on all groups. A node calls it at its start, before any replica runs, and so
// before its catalog can give out an id. It returns the groups that have moved away, and whose
// files wait for RemoveFormerFiles. After an error the node must not go on.
func (s *Sweeper) SweepAll() (moved []wire.GroupID, _ error) {
	files, err := s.allFiles()
	if err != nil {
		return nil, err
	}
	withDirectory, err := s.sweepUnusedDirectories()
	if err != nil {
		return nil, err
	}
	ids := slices.AppendSeq(slices.Concat(s.Snapshots.Groups(), withDirectory), maps.Keys(files))
	slices.Sort(ids)

	view := s.Keeper.view()
	var strays, ahead []holding
	for _, id := range slices.Compact(ids) {
		h := s.holdingOf(id, files[id])
		v, err := s.judgeOwn(view, &h)
		if err != nil {
			return nil, err
		}
		switch v {
		case stray:
			strays = append(strays, h)
		case aheadOfLog:
			ahead = append(ahead, h)
		case movedAway:
			moved = append(moved, id)
		case deleted:
			s.removeOutdated(&h)
		}
	}
	if err := s.keepOnce(view, ahead, s.FileIndex); err != nil {
		return nil, err
	}
	return moved, s.setAside(view, strays)
}

// FilesThatStay returns the groups whose keyspace's file a replica would take as its state, and
// reports whether no other group has a file.
func (s *Sweeper) FilesThatStay() (ids []wire.GroupID, areAll bool, _ error) {
	files, err := s.allFiles()
	view := s.Keeper.view()
	for _, id := range slices.Sorted(maps.Keys(files)) {
		if h := s.holdingOf(id, files[id]); s.judge(view, &h) == stays {
			ids = append(ids, id)
		}
	}
	return ids, len(ids) == len(files), err
}

// MakeWay sets aside a stray in the place of a new replica, which has no log yet. After an error
// that replica must not be made.
func (s *Sweeper) MakeWay(id wire.GroupID) error {
	view := s.Keeper.view()
	h := s.holdingOf(id, s.FilesOf(id))
	if v, err := s.judgeOwn(view, &h); err != nil || v != stray {
		return err
	}
	return s.setAside(view, []holding{h})
}

// RemoveFormerFiles removes the files of a group that SweepAll has returned. The caller has seen
// that the group has a quorum or is deleted, and that it has no replica here.
func (s *Sweeper) RemoveFormerFiles(id wire.GroupID) {
	h := s.holdingOf(id, s.FilesOf(id))
	s.removeOutdated(&h)
}

func (s *Sweeper) removeOutdated(h *holding) {
	if err := s.removeFiles(h); err != nil {
		s.NotRemoved(h.Group, err)
	}
}

func (s *Sweeper) allFiles() (map[wire.GroupID][]string, error) {
	if !s.Keyspaces {
		return nil, nil
	}
	return s.Keeper.keyspaceFiles()
}

// FilesOf returns the names of a keyspace's files. It does not list their directory, which has
// those of all tenants.
func (s *Sweeper) FilesOf(id wire.GroupID) (names []string) {
	if !s.Keyspaces {
		return nil
	}
	for _, suffix := range fileSuffixes {
		name := id.String() + suffix
		if _, err := os.Lstat(filepath.Join(s.Keeper.dir, keyspaceDir, name)); err == nil {
			names = append(names, name)
		}
	}
	return names
}

func (s *Sweeper) holdingOf(id wire.GroupID, files []string) holding {
	h := holding{Group: id, Fate: Ends, files: files}
	h.log, h.hasLog = s.Keeper.log.State(id)
	if s.Keeper.directories().HasState(id) {
		h.directory = linkDirectory
	}
	return h
}

// judgeOwn is judge, but first takes a foreign file out of h. The catalog says nothing about such a
// file, as on the volume of another cluster. A file that stays is checked by its replica.
func (s *Sweeper) judgeOwn(view *catalog.View, h *holding) (verdict, error) {
	if v := s.judge(view, h); v == stays || len(h.files) == 0 {
		return v, nil
	}
	if err := s.SetAsideIfForeign(h.Group); err != nil {
		return stays, fmt.Errorf("set aside a foreign file at the path of group %d: %w", h.Group, err)
	}
	h.files = s.FilesOf(h.Group)
	return s.judge(view, h), nil
}

// judge decides on the files of one group. A replica makes its log before its files. So files
// without a log are an earlier replica's, and the catalog must show that the group has gone on
// without that replica.
func (s *Sweeper) judge(view *catalog.View, h *holding) verdict {
	self := view.Identity.NodeID
	g, isNamed := view.FindGroup(h.Group)
	_, isImported := view.FindImport(h.Group)
	snapshot, hasSnapshot := s.Snapshots.Newest(h.Group)
	switch {
	case g.Deleted:
		return deleted
	case h.hasLog && !isNamed && h.hasState() && h.Group < view.Recovery().FirstFree && !isImported:
		return stray // a recovery has skipped its id, so no catalog will ever name it
	case h.hasLog && len(h.files) > 0 && h.log.Err == nil && s.FileIndex(h.Group) > max(h.log.Last, snapshot.Index):
		return aheadOfLog
	case h.hasLog:
		return stays // a catalog that lacks the group is behind its own log, and will catch up
	case h.directory != noDirectory:
		// A replica that is removed erases its directory before its log, so this one has lost its
		// log. Only its machine could tell whether the catalog accounts for the state.
		return stray
	case len(h.files) == 0 && (isImported || !hasSnapshot):
		return stays // an import stores its snapshot before its log
	case !isNamed:
		return stray
	}

	// The catalog knows that this node had no replica at the index known, or began a new one there.
	// A state beyond that index is of a replica that the catalog has not heard of.
	isMember := g.Members.Contains(self)
	known := g.Members.Index
	if isMember {
		known = g.SinceOf(self)
	}
	switch {
	case snapshot.Index > known, len(h.files) > 0 && s.FileIndex(h.Group) > known:
		return stray
	case isMember || g.Wants(self):
		return stays
	}
	return movedAway
}

// setAside makes one folder for strays, and then removes them from their old places. A crash
// between the two only costs a second folder.
func (s *Sweeper) setAside(view *catalog.View, strays []holding) error {
	if err := s.keep(view, strays); err != nil {
		return err
	}
	for _, h := range strays {
		if err := s.removeStray(&h); err != nil {
			return fmt.Errorf("group %d is set aside, but is still at its old path: %w", h.Group, err)
		}
	}
	return nil
}

// keepOnce makes one folder for those files among ahead that no folder has from an earlier start.
// indexOf returns the last entry that a group's files have applied.
func (s *Sweeper) keepOnce(view *catalog.View, ahead []holding, indexOf func(wire.GroupID) wire.Index) error {
	if len(ahead) == 0 {
		return nil
	}
	kept, err := s.Keeper.keptLines()
	if err != nil {
		return err
	}
	var due []holding
	for _, h := range ahead {
		h.hasLog = false // it adds nothing to the file
		h.line = fmt.Sprintf("group %d file %d last %d", h.Group, indexOf(h.Group), h.log.Last)
		if !kept[h.line] {
			due = append(due, h)
		}
	}
	return s.keep(view, due)
}

// keep makes one folder for held, unless that is empty.
func (s *Sweeper) keep(view *catalog.View, held []holding) error {
	if len(held) == 0 {
		return nil
	}
	var ids []wire.GroupID
	for _, h := range held {
		ids = append(ids, h.Group)
	}
	folder, err := s.makeFolder(aside.Stray, view, held)
	if err != nil {
		return fmt.Errorf("the files of the groups %v are newer than the catalog, and cannot be set aside: %w", ids, err)
	}
	s.Kept(folder, ids)
	return nil
}

func (s *Sweeper) makeFolder(why aside.Reason, view *catalog.View, held []holding) (aside.Folder, error) {
	snapshots, err := snapshotstream.ListDir(s.Keeper.dir)
	if err != nil {
		return aside.Folder{}, err
	}
	for i := range held {
		if _, err := held[i].addSnapshots(s.Keeper.dir, snapshots); err != nil {
			return aside.Folder{}, err
		}
	}
	return s.Keeper.makeFolder(why, view, held)
}

// removeStray removes all that the node has of a group. The log goes first, because one without
// its state looks like damage.
func (s *Sweeper) removeStray(h *holding) error {
	if h.hasLog {
		if err := s.CommitLog([]wire.LogUpdate{{Group: h.Group, Drop: true}}); err != nil {
			return err
		}
		h.hasLog = false
	}
	return s.removeFiles(h)
}

// removeFiles durably removes a keyspace's files or a machine's directory, and the snapshots that
// no log continues.
func (s *Sweeper) removeFiles(h *holding) error {
	if !h.hasLog {
		if err := s.Snapshots.Drop(h.Group); err != nil {
			return err
		}
	}
	if err := s.Keeper.directories().Erase(h.Group); err != nil {
		return err
	}
	if len(h.files) == 0 {
		return nil
	}
	dir := filepath.Join(s.Keeper.dir, keyspaceDir)
	for _, name := range h.files {
		if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fileutil.SyncDir(dir)
}
