package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/host/config"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/starts"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// This file clears the data directory of a node that is to start as an empty one. The node never
// erases it (internal/host/DESIGN.md#setting-aside): whatever says that the cluster does not need
// the files may be wrong. It renames them into a folder below aside/, in one of three steps of
// Prepare:
//   - startEmpty, because the operator has asked for it.
//   - startOver, because the directory is marked as superseded.
//   - setAsideWithoutCatalog, because the node is about to join beside files of an earlier life.
//
// A directory without data, such as a wiped disk or that of a first join, gets no folder. A node
// that keeps its directory sets aside only what its catalog cannot account for (sweepUnusedFiles).
// Folders of another directory it refuses (checkOwners).

// inUseWait is how long these steps wait for an earlier process to release the catalog.
const inUseWait = time.Second

// dataParts returns the entries of the data directory that belong to one life of the node. The log
// comes first, so that no version runs from a directory that is half moved. The certificates stay,
// and so do the files about addresses, which the node needs in order to find its peers.
func (d *Dir) dataParts() []string {
	parts := slices.Concat([]string{"log"}, d.stateParts())
	return append(parts,
		hashcheck.EvidenceDir, machinestate.Folder, "restores", "checks", "gone", "given-up", "split",
		starts.FileName, "catalog.db")
}

// stateParts returns the directories in which every file may hold a group's state. Without
// Config.Keyspaces, a directory with the name KeyspaceDir may be the program's own.
func (d *Dir) stateParts() []string {
	if d.Config.Keyspaces != nil {
		return []string{config.KeyspaceDir, "snap", "recv"}
	}
	return []string{"snap", "recv"}
}

// resumeSetAside finishes a folder that a crash has interrupted.
func (d *Dir) resumeSetAside(context.Context) error {
	if aside.Interrupted(d.Config.Dir) {
		if _, err := catalog.Inspect(d.CatalogPath(), inUseWait); errors.Is(err, catalog.ErrInUse) {
			return err
		}
	}
	finished, err := aside.Resume(d.Config.Dir, d.dataParts()...)
	for _, folder := range finished {
		d.logSetAside(folder)
	}
	if err == nil {
		d.inheritOwnership()
	}
	return explainNotSetAside(err)
}

// startEmpty acts on Config.StartEmpty. The label is stored after the files have moved, and before
// the node makes new ones. So a crash neither skips the request nor repeats it on new data.
//
// The node asks nobody, and is often meant to give up a directory that is intact. So it cannot
// tell such a directory from a good volume that is mounted while the label is still set. Neither
// can it tell a removed node's directory from that of a peer which has never seen this node run.
func (d *Dir) startEmpty(ctx context.Context) error {
	dir, label := d.Config.Dir, d.Config.StartEmpty
	if label == "" {
		return nil
	}
	if used, err := aside.LabelIsUsed(dir, label); err != nil {
		return err
	} else if used {
		d.env.Logger.Info("start-empty does nothing, because its label was already used for this "+
			"directory", "label", label,
			"next", "remove the setting; to set the data aside again, give it another label")
		return nil
	}

	view, err := catalog.Inspect(d.CatalogPath(), inUseWait)
	switch _, errDir := os.Lstat(dir); {
	case errors.Is(errDir, fs.ErrNotExist):
		return nil // noteStartEmpty stores the label once there is a directory
	case err == nil && view.Born && view.Incarnation == 0:
		// A restore has just made this directory, and the setting is left from an earlier one.
		d.env.Logger.Warn("start-empty does nothing, because no node has run from this directory yet", "label", label)
		return nil
	case d.Config.NodeID == wire.NoNode || !d.Config.Bootstrap && len(d.Config.InitialCluster) == 0 && len(d.Config.Join) == 0:
		return &catalog.ConfigError{Text: "start-empty needs the settings of a first start: the node's id, and members to join"}
	case err == nil && belongsToPeer(view, d.Config.NodeID):
		return &catalog.UnsafeError{
			What: fmt.Sprintf("start-empty is meant for node %d, but %s has the data of its peer, node %d",
				d.Config.NodeID, dir, view.Identity.NodeID),
			Next: "nothing was moved: remove start-empty, and give each node its own volume or data directory",
		}
	case errors.Is(err, catalog.ErrInUse):
		return err
	}
	// Nothing is moved if the settings, the certificate or the UDP socket would not do for a first
	// start. That also spares a swapped volume whose catalog has not given it away, if it has the
	// peer's certificate.
	if err := d.checkSettingsOfFirstStart(ctx); err != nil {
		return fmt.Errorf("%w; nothing was moved", err)
	}
	if err := d.refuseLoneSecondFounding(); err != nil {
		return fmt.Errorf("%w; nothing was moved", err)
	}
	if err := d.giveUpDirectory(aside.Requested); err != nil {
		return err
	}
	return bootstrap.Unmark(dir)
}

// belongsToPeer reports whether view is the catalog of another member than self, as after a swap of
// volumes. The catalog of a removed node whose machine gets a new id does not count: it may have
// missed the removal, but it knows no data directory for that id.
func belongsToPeer(view *catalog.View, self wire.NodeID) bool {
	peer, _ := view.Topology.Find(view.Identity.NodeID)
	named, _ := view.Topology.Find(self)
	return view.Born && view.Identity.NodeID != self && peer.State != catalog.NodeRemoved && named.Generation != 0
}

// noteStartEmpty stores the label of Config.StartEmpty, so that it never acts here again.
func (d *Dir) noteStartEmpty(context.Context) error {
	if d.Config.StartEmpty == "" {
		return nil
	}
	return aside.UseLabel(d.Config.Dir, d.Config.StartEmpty)
}

// startOver clears a directory that is marked as superseded, and sets the Config up to join.
func (d *Dir) startOver(context.Context) error {
	self, members, err := bootstrap.StartOver(d.Config.Dir)
	if err != nil || len(members) == 0 {
		return err
	}

	// Take the node's id and cluster from the marker. A restart need not name them, and the catalog
	// is about to leave.
	id, cluster := bootstrap.MarkedNode(d.Config.Dir)
	d.Config.NodeID = cmp.Or(d.Config.NodeID, id)
	d.Config.Cluster = cmp.Or(d.Config.Cluster, cluster)
	d.Config.Join = append(d.Config.Join, members...)
	d.Config.InitialCluster = nil
	d.Config.Bootstrap = false
	d.Config.Advertise = cmp.Or(d.Config.Advertise, self)
	return d.giveUpDirectory(aside.Superseded)
}

// giveUpDirectory leaves the directory without an identity and without data. It removes only a
// catalog that has applied nothing here, and records about replicas that never had an entry.
func (d *Dir) giveUpDirectory(why aside.Reason) error {
	view, err := catalog.Inspect(d.CatalogPath(), inUseWait)
	if errors.Is(err, catalog.ErrInUse) {
		return err
	}
	hasData := err != nil && !errors.Is(err, fs.ErrNotExist) || err == nil && view.Applied > 0 && view.Incarnation > 0
	if !hasData {
		hasData, err = d.replicasMayHoldData()
		if err != nil {
			return err
		}
	}
	if hasData {
		return d.setAside(why, d.dataParts())
	}

	if err := machinestate.OwnershipIn(d.Config.Dir).ReleaseAll(); err != nil {
		return err
	}
	for _, name := range []string{"split", starts.FileName, "catalog.db"} {
		if err := os.Remove(filepath.Join(d.Config.Dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fileutil.SyncDir(d.Config.Dir)
}

// setAsideWithoutCatalog keeps the files of a node that has lost its catalog, and is about to join.
// The catalog that is open by now is a new and empty one, and stays.
func (d *Dir) setAsideWithoutCatalog(context.Context) error {
	if d.Catalog.View().Born || len(d.Config.Join) == 0 {
		return nil
	}
	hasData, err := d.replicasMayHoldData()
	if err != nil {
		return err
	}
	if !hasData {
		return machinestate.OwnershipIn(d.Config.Dir).ReleaseAll()
	}
	isCatalog := func(part string) bool { return part == "catalog.db" }
	return d.setAside(aside.NoCatalog, slices.DeleteFunc(d.dataParts(), isCatalog))
}

func (d *Dir) setAside(why aside.Reason, parts []string) error {
	folder, err := aside.Move(d.Config.Dir, why, parts...)
	if err == nil {
		d.inheritOwnership()
		d.logSetAside(folder)
	}
	return explainNotSetAside(err)
}

func (d *Dir) logSetAside(folder aside.Folder) {
	d.env.AlertLog.Warn("this node starts as an empty one, and its earlier data is set aside",
		"path", folder.Path, "reason", folder.Why,
		"next", "it may have writes that the cluster lacks; it stays until you discard it")
}

func explainNotSetAside(err error) error {
	switch {
	case err == nil:
		return nil
	case fileutil.IsDiskFull(err):
		return fmt.Errorf("%w; nothing was deleted: make some space, and start the node again", err)
	}
	return fmt.Errorf("%w; nothing was deleted, and the next start resumes this step", err)
}

// ExplainFullDisk adds to an error of Open that the folders in aside/ take some of the space.
func (d *Dir) ExplainFullDisk(err error) error {
	if !fileutil.IsDiskFull(err) {
		return err
	}
	if folders, _ := aside.List(d.Config.Dir); len(folders) == 0 {
		return err
	}
	return fmt.Errorf("%w; data that was set aside takes space, and is never deleted to make room: "+
		"enlarge the disk, or see `flotilla aside list --data %s`", err, d.Config.Dir)
}

// replicasMayHoldData is false only if the directory has no file with a state, and no log that has
// been used. What cannot be read may hold data. It fails only if another process has the log open.
func (d *Dir) replicasMayHoldData() (bool, error) {
	damaged := false
	log, err := logstore.OpenReader(d.LogPath(), func(c logstore.Corrupted) { damaged = damaged || !c.Harmless })
	switch {
	case errors.Is(err, logstore.ErrInUse):
		return false, err
	case err == nil:
		defer log.Close()
		if damaged || slices.ContainsFunc(log.Groups(), d.logIsInTheWay) {
			return true, nil
		}
	default:
		if _, err := os.Lstat(d.LogPath()); !errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
	}
	return d.partWithState() != "", nil
}

// logIsInTheWay reports whether a first start would refuse to replace the log g. A join that was
// interrupted leaves a log of group 0 with only a base, which the next join may replace.
func (d *Dir) logIsInTheWay(g wire.GroupState) bool {
	if g.Group == wire.MetadataGroup && len(d.Config.Join) > 0 {
		g.HardState = wire.HardState{Vote: g.HardState.Vote}
	}
	return g.Err != nil || g.Last >= g.First || g.HardState != (wire.HardState{})
}

// partWithState returns the path of a directory that may have a group's state, or "".
func (d *Dir) partWithState() string {
	for _, part := range d.stateParts() {
		if path := filepath.Join(d.Config.Dir, part); owner.MayHoldFiles(path) {
			return path
		}
	}
	if machinestate.DirectoriesIn(d.Config.Dir).MayHoldState() {
		return filepath.Join(d.Config.Dir, machinestate.DirectoriesFolder)
	}
	return ""
}

// checkNoStates refuses to found a cluster in a directory that still has the states of earlier
// groups. Their files are named by group id, so new groups would overwrite them, and they may be
// the last copy of their data.
func (d *Dir) checkNoStates() error {
	path := d.partWithState()
	if path == "" {
		return nil
	}
	return &catalog.UnsafeError{
		What: path + " holds keyspaces or snapshots, but the catalog is gone",
		Next: "to set the files aside and go on as an empty node, start it with --start-empty ID:LABEL",
	}
}

// inheritOwnership copies from the folders in aside/ which machines this node has written, so that
// it still knows after they are discarded. Without the mark a state is refused, and so stays. So a
// failure is only logged, and the next start tries again.
func (d *Dir) inheritOwnership() {
	folders, err := aside.List(d.Config.Dir)
	for _, f := range folders {
		err = errors.Join(err, machinestate.OwnershipIn(d.Config.Dir).Inherit(machinestate.OwnershipIn(f.Path)))
	}
	if err != nil {
		d.env.Logger.Warn("cannot record which states this node wrote before it set its data aside", "error", err)
	}
}
