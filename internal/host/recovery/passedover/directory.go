package passedover

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// This file adds the directory of a DiskMachine to a folder. The node does not know how such a
// machine writes. It may change files in place, replace them, or compact them in the background. So
// a directory is read only while no machine is open on it. It is linked if no replica will run on
// it again, and copied otherwise.

// Machines are the state machines of a running node.
type Machines interface {
	// Pause calls read while no machine is open on the group's directory.
	Pause(id wire.GroupID, read func() error) error
	// AwaitResumed waits until the node has started the replicas again that Pause has stopped. It
	// gives up if none has started for a while.
	AwaitResumed(ctx context.Context, ids []wire.GroupID)
}

// directoryUse says what a folder takes of a group's directory.
type directoryUse uint8

const (
	noDirectory directoryUse = iota
	linkDirectory
	copyDirectory
)

func (k *Keeper) directories() machinestate.Directories { return machinestate.DirectoriesIn(k.dir) }

// directoryFiles returns the files of the group's directory, for aside.Link.
func (k *Keeper) directoryFiles(id wire.GroupID) (files []aside.File, _ error) {
	err := k.directories().Walk(id, func(relative string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			files = append(files, aside.File{Path: filepath.Join(machinestate.DirectoriesFolder, id.String(), relative)})
		}
		return nil
	})
	return files, err
}

// addDirectory gives folder what it still lacks of the directory of h.
func (k *Keeper) addDirectory(folder string, h *holding) error {
	target := machinestate.DirectoriesIn(folder).Path(h.Group)
	add := func() error { return k.directories().Copy(k.life, h.Group, target) }

	var err error
	switch h.directory {
	case noDirectory:
		return nil
	case linkDirectory:
		err = add() // only empty directories are left to make
	case copyDirectory:
		_, err = fileutil.CheckSpace(fileutil.FreeSpace, folder, k.directories().Size(h.Group)+reserveBytes)
		if err == nil {
			err = k.machines.Pause(h.Group, add)
		}
	}
	if err != nil {
		return err
	}
	parent := filepath.Dir(target)
	return errors.Join(fileutil.SyncDir(parent), fileutil.SyncDir(filepath.Dir(parent)))
}

// sweepUnusedDirectories erases the directories that hold no state and belong to no replica, and
// returns the groups of all others.
func (s *Sweeper) sweepUnusedDirectories() (others []wire.GroupID, _ error) {
	directories := s.Keeper.directories()
	if err := directories.FinishErasing(s.NotRemoved); err != nil {
		return nil, err
	}
	ids, err := directories.Groups()
	for _, id := range ids {
		if _, hasLog := s.Keeper.log.State(id); hasLog || directories.HasState(id) {
			others = append(others, id)
		} else if err := directories.Erase(id); err != nil {
			s.NotRemoved(id, err)
		}
	}
	return others, err
}

// KeepDirectoryAhead makes a folder for a directory whose state, at the index applied, has entries
// that the group's log has lost. Like a keyspace's file in that case (aheadOfLog), the directory
// also stays. No machine may be open on it.
func (s *Sweeper) KeepDirectoryAhead(id wire.GroupID, applied wire.Index) error {
	h := s.holdingOf(id, nil)
	return s.keepOnce(s.Keeper.view(), []holding{h}, func(wire.GroupID) wire.Index { return applied })
}

// SetDamagedDirectoryAside moves a directory into a new folder, with a copy of the group's log. The
// replica keeps its log and its snapshots. No machine may be open on the directory.
func (s *Sweeper) SetDamagedDirectoryAside(id wire.GroupID) error {
	h := s.holdingOf(id, nil)
	if h.directory != noDirectory {
		folder, err := s.makeFolder(aside.Damaged, s.Keeper.view(), []holding{h})
		if err != nil {
			return fmt.Errorf("set its directory aside: %w", err)
		}
		s.Kept(folder, []wire.GroupID{id})
	}
	return s.Keeper.directories().Erase(id)
}
