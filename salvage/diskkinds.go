package salvage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// This file opens the machines of Config.DiskKinds. A constructor may write to its directory, so it
// gets only copies. Each copy is removed after its use, so at most two exist at a time.

// addMachineDirectories adds the states in the directories that g's machines have left.
func (j *job) addMachineDirectories(ctx context.Context, g *catalog.Group) error {
	_, isOnDisk := j.cfg.DiskKinds[g.Kind]
	for _, d := range j.dirs {
		directories := machinestate.DirectoriesIn(d.path)
		if !directories.HasState(g.ID) || d.hasForeignMachines || slices.Contains(d.diverged, g.ID) {
			continue
		}
		path := directories.Path(g.ID)
		if !isOnDisk {
			j.addNote("group %d: %s is not used: only package salvage reads it, with the kind %q in Config.DiskKinds",
				g.ID, path, g.Kind)
			continue
		}

		state, err := j.readMachineDirectory(ctx, d, g)
		if fileutil.IsDiskFull(err) {
			return fmt.Errorf("copy %s: %w", path, err) // the state may well be intact
		} else if err != nil {
			j.addNote("group %d: %s is not used: %v", g.ID, path, j.flagUnreadable(err))
		} else if state.Index > 0 {
			j.diskStates[g.ID] = append(j.diskStates[g.ID], diskState{Kept: state, dir: d})
		}
	}
	return context.Cause(ctx)
}

// readMachineDirectory describes the state that g's machine has left in d.
func (j *job) readMachineDirectory(ctx context.Context, d *directory, g *catalog.Group) (Kept, error) {
	directories := machinestate.DirectoriesIn(d.path)
	copyTo := func(scratch string) error { return directories.Copy(ctx, g.ID, scratch) }
	state := Kept{Path: directories.Path(g.ID), Group: g.ID}
	state.Write = func(w io.Writer) error {
		// A damaged file may make the machine panic, and another directory may be intact.
		return guard.Call(func() error {
			return j.withDiskMachine(g, copyTo, func(m flotilla.DiskMachine, _ wire.Index) error {
				return writeFrozen(w, m)
			})
		})
	}
	err := retryRead(ctx, func() error {
		return guard.Call(func() error {
			return j.withDiskMachine(g, copyTo, func(_ flotilla.DiskMachine, applied wire.Index) error {
				state.Index = applied
				return nil
			})
		})
	})
	if err == nil {
		state.Term, err = d.termOfState(g.ID, state.Index)
	}
	return state, err
}

// termOfState returns the term of the last entry that the machine of group id in d has applied, or
// 0 if it is not known. A machine stores only the index. It has got that entry from a snapshot, or
// else from the log beside it, even if that log has yet to record the entry as committed.
func (d *directory) termOfState(id wire.GroupID, applied wire.Index) (wire.Term, error) {
	notes, err := machinestate.OpenRestoreNotes(d.path, d.self.Generation, nil, slog.New(slog.DiscardHandler))
	if err != nil {
		return 0, err
	}
	if note := notes.Of(id); note.Index == applied && note.Partial {
		return 0, errors.New("its machine has restored only a part of a snapshot")
	} else if note.Index == applied {
		return note.Term, nil
	}
	for _, s := range d.snapshots[id] {
		if s.Err == nil && s.Header.Index == applied {
			return s.Header.Term, nil
		}
	}
	if r := d.replica(id); r != nil && r.Err == nil {
		if term, known := r.term(applied); known {
			return term, nil
		}
	}
	return 0, nil
}

// withDiskMachine opens a machine for g in a temporary directory, and passes it to use with its
// applied index. fill, if not nil, puts files there first.
func (j *job) withDiskMachine(
	g *catalog.Group,
	fill func(dir string) error,
	use func(flotilla.DiskMachine, wire.Index) error,
) (err error) {
	parent := ""
	if j.cfg.Archive != "" {
		parent = filepath.Dir(j.cfg.Archive)
	}
	scratch, err := os.MkdirTemp(parent, "flotilla-scratch-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch) // it has only a copy
	if fill != nil {
		if err := fill(scratch); err != nil {
			return err
		}
	}

	m, err := j.cfg.DiskKinds[g.Kind].Open(g.ID, scratch)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.Release()) }()
	return use(m, m.Applied())
}
