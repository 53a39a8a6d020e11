package datadir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/config"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
)

// A node must not start on a folder of another data directory, such as a wrong volume. It would
// take the files there for its own, and could pass them on to its peers.

// ownedFolders returns the paths of the folders that name their owner.
func (d *Dir) ownedFolders() (paths []string) {
	parts := slices.Concat([]string{"log"}, d.stateParts())
	// A folder that was marked once stays marked, even if the program drops its DiskKinds.
	isMarked, err := owner.Check(filepath.Join(d.Config.Dir, machinestate.Folder), d.Identity)
	if len(d.Config.DiskKinds) > 0 || isMarked || errors.As(err, new(*owner.ForeignError)) {
		parts = append(parts, machinestate.Folder)
	}
	for _, part := range parts {
		paths = append(paths, filepath.Join(d.Config.Dir, part))
	}
	return paths
}

func (d *Dir) keyspacesPath() string { return filepath.Join(d.Config.Dir, config.KeyspaceDir) }

// checkOwners is a step of Prepare, before any of the folders is opened.
//
// A folder without a mark is taken at the first start after a release without marks. At any later
// one it must be empty, since it may come from a cluster that still runs such a release.
func (d *Dir) checkOwners(context.Context) error {
	view := d.Catalog.View()
	if !view.Born {
		return nil // a first start uses no files: it sets them aside, or refuses
	}
	const advice = "if that is a wrong volume, mount this node's own or an empty one in its place; " +
		"otherwise start it with --join and --start-empty ID:LABEL, which sets its files aside and joins again"

	for _, folder := range d.ownedFolders() {
		isMarked, err := owner.Check(folder, d.Identity)
		foreign, isForeign := errors.AsType[*owner.ForeignError](err)
		switch {
		case isForeign && foreign.IsOfUnknownStart() && folder == d.keyspacesPath():
			// setAsideFilesOfOtherStarts decides on each file.
		case isForeign:
			return &catalog.UnsafeError{What: err.Error(), Next: advice}
		case err != nil:
			return err
		case !isMarked && owner.WasMarked(folder, d.Identity, uint64(view.Incarnation)) && owner.MayHoldFiles(folder):
			return &catalog.UnsafeError{What: folder + " has files, but does not name this node as its owner", Next: advice}
		}
	}
	return nil
}

// unmarkEmptyFolders removes the marks of an earlier data directory before a new one is born. A
// crash after the birth would otherwise leave the node with folders that it refuses.
func (d *Dir) unmarkEmptyFolders(context.Context) error {
	if d.Catalog.View().Born || d.partWithState() != "" || slices.ContainsFunc(d.Log.Groups(), d.logIsInTheWay) {
		return nil // this is a restart, or the birth will be refused
	}
	for _, folder := range d.ownedFolders() {
		if err := owner.Unmark(folder); err != nil {
			return err
		}
	}
	return nil
}

// setAsideFilesOfOtherStarts acts if an unknown start has used the keyspaces' folder. That is a
// clone's, or the rest of the directory has gone back to an image. The node cannot tell which, so
// no replica may take a file of that start as its state. In both cases the older files are its own.
//
// A file that is ahead of its log is left to sweepUnusedFiles, because it may show a loss. The log
// may pass it later, so the folder is not yet the node's own while it has such a file.
func (d *Dir) setAsideFilesOfOtherStarts() (isOwnFolder bool, _ error) {
	if _, err := owner.Check(d.keyspacesPath(), d.Identity); !errors.As(err, new(*owner.ForeignError)) {
		return true, nil
	}
	known := owner.KnownStarts(d.Config.Dir, d.Identity)
	isOwn := func(start string) bool { return slices.Contains(known, start) }
	ids, areAll, err := d.Sweeper().FilesThatStay()
	for _, id := range ids {
		err = errors.Join(err, d.env.Keyspaces.SetAsideUnlessWrittenBy(id, isOwn))
	}
	return areAll, err
}

// markFolders names the owner in each folder. A failure to do so is only logged, because a node
// must start on a full disk. The next start then takes folders without a mark.
func (d *Dir) markFolders(context.Context) error {
	d.env.Keyspaces.Identify(d.Identity.ClusterID)
	ownsKeyspaces, err := d.setAsideFilesOfOtherStarts()
	if err != nil {
		return err
	}
	var marked []string
	for _, folder := range d.ownedFolders() {
		// If the keyspaces are missing at a restart, their place is left free for their volume.
		if _, missing := os.Stat(folder); missing == nil || d.IsFirstStart || d.Incarnation == 1 {
			err = errors.Join(err, owner.Mark(folder, d.Identity))
			marked = append(marked, folder)
		}
	}
	start := owner.NewStart()
	d.env.Keyspaces.SetWriter(string(start))
	if err == nil {
		err = owner.StoreProof(d.Config.Dir, d.Identity, uint64(d.Incarnation), start, marked)
	}
	for _, folder := range marked {
		if err == nil && (ownsKeyspaces || folder != d.keyspacesPath()) {
			err = start.Mark(folder)
		}
	}
	if err != nil {
		d.env.Logger.Warn("the folders of the data directory cannot be marked as this node's", "error", err)
	}
	return nil
}
