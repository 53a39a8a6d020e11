package salvage

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// This file computes a group's state from its history. A history is the recipe for the group's
// latest state: a base, which is a saved state, and ranges of log entries that follow it. The base
// is one of these, or the empty state if none is set:
//   - h.baseCatalog, a node's catalog, only for group 0
//   - h.diskState, the files in which a Durable machine has kept its own state
//   - h.snapshot

// replay reads the log entries of h, and passes their commands to apply, in batches that are
// never empty.
func (h *history) replay(ctx context.Context, apply func([]flotilla.Command) error) error {
	return walk(ctx, h.ranges, func(entries []wire.Entry) (err error) {
		var batch []flotilla.Command
		for i := range entries {
			batch, err = multiraft.AppendCommands(batch, &entries[i])
			if err != nil {
				return err
			}
		}
		if len(batch) == 0 {
			return nil
		}
		return apply(batch)
	})
}

// rebuildCatalog returns group 0's state at the end of its history h. It adds a note to the report
// for each group that the replayed entries delete, since such a group is not in the archive.
func (j *job) rebuildCatalog(ctx context.Context, h *history) (*catalog.View, error) {
	view := h.baseCatalog
	if view == nil {
		err := h.snapshot.read(func(body io.Reader) (err error) {
			view, err = catalog.ReadState(h.snapshot.Header.Index, body)
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	base := view
	err := h.replay(ctx, func(batch []flotilla.Command) error {
		commands := make([]catalog.Command, len(batch))
		for i, c := range batch {
			commands[i] = catalog.Command{Index: c.Index, Term: c.Term, Data: c.Data}
		}
		// After returns a new view with the commands applied. base stays unchanged.
		next, _, err := view.After(batch[len(batch)-1].Index, commands)
		view = &next
		return err
	})
	for g := range base.Live() {
		if now, _ := view.FindGroup(g.ID); now.Deleted {
			j.addNote("group %d is left out: the last entries of group 0 delete it", g.ID)
		}
	}
	return view, err
}

// newMachine gets a machine for g from Config.NewMachine, and checks that it is empty and supports
// snapshots.
func (j *job) newMachine(g *catalog.Group) (flotilla.Snapshotter, error) {
	if j.cfg.NewMachine == nil {
		return nil, &flotilla.ConfigError{Text: fmt.Sprintf("the kind %q is not in DiskKinds: set NewMachine", g.Kind)}
	}
	made, err := j.cfg.NewMachine(g.ID, g.Kind)
	if err != nil {
		return nil, err
	}
	if d, durable := made.(flotilla.Durable); durable && d.Applied() != 0 {
		return nil, &flotilla.ConfigError{
			Text: "the state machine is not empty: give it new files in a scratch directory",
		}
	}
	machine, ok := made.(flotilla.Snapshotter)
	if !ok {
		return nil, &flotilla.ConfigError{
			Text: fmt.Sprintf("an archive holds snapshots: give %T the methods Freeze and Restore", made),
		}
	}
	return machine, nil
}

// restoreWhole calls Restore, and fails if that leaves some of state unread.
func restoreWhole(machine flotilla.Snapshotter, at wire.Index, state io.Reader) error {
	if err := machine.Restore(at, state); err != nil {
		return err
	}
	return multiraft.CheckConsumed(state)
}

// writeState writes the state of g at the end of h to w, in the format of a snapshot. It restores
// the base of h into a new machine, applies the log entries, and takes a snapshot of the result
// (Freeze). The state of group 0 is j.catalog, which rebuildCatalog has computed already.
func (j *job) writeState(ctx context.Context, w io.Writer, g *catalog.Group, h *history) error {
	if g.ID == wire.MetadataGroup {
		_, err := j.catalog.WriteState(w)
		return err
	}

	if _, isOnDisk := j.cfg.DiskKinds[g.Kind]; isOnDisk {
		return j.withDiskMachine(g, nil, func(machine flotilla.DiskMachine, applied wire.Index) error {
			if applied != 0 {
				return &flotilla.ConfigError{Text: "the state machine is not empty: keep its state in its directory"}
			}
			return h.rebuild(ctx, w, machine)
		})
	}
	machine, err := j.newMachine(g)
	if err != nil {
		return err
	}
	return h.rebuild(ctx, w, machine)
}

// rebuild brings an empty machine to the end of h, and writes its state to w.
func (h *history) rebuild(ctx context.Context, w io.Writer, machine flotilla.Snapshotter) error {
	if h.diskState != nil {
		if err := h.diskState.restore(machine); err != nil {
			return fmt.Errorf("restore %s: %w", h.diskState.Path, err)
		}
	} else if s := h.snapshot; s != nil {
		err := s.read(func(body io.Reader) error {
			return restoreWhole(machine, s.Header.Index, body)
		})
		if err != nil {
			return fmt.Errorf("restore %s: %w", s.Path, err)
		}
	}

	err := h.replay(ctx, func(batch []flotilla.Command) error {
		_, err := machine.Apply(batch)
		return err
	})
	if err != nil {
		return err
	}
	// A base that was pieced together from damaged files may need some commands that clean up after
	// the lost parts.
	if err := h.cleanUpAfterRescue(machine); err != nil {
		return err
	}
	return writeFrozen(w, machine)
}

// writeFrozen writes the state of machine to w. It closes the Frozen even after a panic, because a
// DiskMachine is released then, and may wait for that.
func writeFrozen(w io.Writer, machine flotilla.Snapshotter) (err error) {
	frozen, err := machine.Freeze()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, frozen.Close()) }()
	_, err = frozen.WriteTo(w)
	return err
}
