package datadir

import (
	"context"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/host/replica/aside"
	"flotilla/raft/wire"
)

// Sweeper returns what decides on the files that no replica uses. The node asks it about all groups
// at its start, and about one before each new replica.
func (d *Dir) Sweeper() *passedover.Sweeper {
	return &passedover.Sweeper{
		Keeper:            passedover.New(d.env.Lifetime, d.Config.Dir, d.Log, d.Catalog.View),
		Snapshots:         d.Snapshots,
		CommitLog:         d.Log.Commit,
		Keyspaces:         d.Config.Keyspaces != nil,
		FileIndex:         d.env.Keyspaces.FileIndex,
		SetAsideIfForeign: d.env.Keyspaces.SetAsideIfForeign,
		Kept: func(folder aside.Folder, groups []wire.GroupID) {
			if folder.Why == aside.Damaged {
				d.env.AlertLog.Warn("the damaged directory of a state machine is set aside",
					"path", folder.Path, "groups", groups,
					"next", "discard it once the replica is back in service: see `flotilla aside list`")
				return
			}
			d.env.AlertLog.Warn("files that this node's catalog cannot account for are set aside",
				"path", folder.Path, "groups", groups,
				"next", "the catalog may be an older copy, and they may be the last copy of their keys: "+
					"see `flotilla aside list`")
		},
		NotRemoved: func(id wire.GroupID, err error) {
			d.env.Logger.Warn("the files of a former replica cannot be removed", "group", id, "error", err)
		},
	}
}

// sweepUnusedFiles is a step of Prepare. It leaves a directory alone that is known to be an older
// copy, because the node will set all of that aside.
func (d *Dir) sweepUnusedFiles(context.Context) error {
	if d.Starts.Err() != nil {
		return nil
	}
	movedAway, err := d.Sweeper().SweepAll()
	if err != nil {
		return fmt.Errorf("%w; nothing was lost: fix that, or move those files to another disk, "+
			"and start the node again", err)
	}
	d.MovedAway = movedAway
	return nil
}

// StoredGroup returns the catalog's entry of a group that has a log here. A catalog that is an
// older copy lacks the entry until it has applied its own log. A keyspace's file then shows the
// kind, since the keyspace's log must not be applied to another kind of machine.
func (d *Dir) StoredGroup(id wire.GroupID) *catalog.Group {
	g := d.Group(id)
	if _, isNamed := d.Catalog.View().FindGroup(id); !isNamed && g.Kind == "" && len(d.Sweeper().FilesOf(id)) > 0 {
		g.Kind = catalog.KeyspaceKind
	}
	return g
}
