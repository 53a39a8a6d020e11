package host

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
	"flotilla/internal/host/recovery/passedover"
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
// erases it (ADR 0064): whatever says that the cluster does not need the files may be wrong. It
// renames them into a folder below aside/, in one of three steps of Open:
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
func (c *Config) dataParts() []string {
	parts := slices.Concat([]string{"log"}, c.stateParts())
	return append(parts,
		hashcheck.EvidenceDir, "machines", "restores", "checks", "gone", "given-up", "split",
		starts.FileName, "catalog.db")
}

// stateParts returns the directories in which every file may hold a group's state. Without
// Config.Keyspaces, a directory with the name KeyspaceDir may be the program's own.
func (c *Config) stateParts() []string {
	if c.Keyspaces != nil {
		return []string{KeyspaceDir, "snap", "recv"}
	}
	return []string{"snap", "recv"}
}

// resumeSetAside finishes a folder that a crash has interrupted.
func (h *Host) resumeSetAside(context.Context) error {
	if aside.Interrupted(h.cfg.Dir) {
		if _, err := catalog.Inspect(h.catalogPath(), inUseWait); errors.Is(err, catalog.ErrInUse) {
			return err
		}
	}
	finished, err := aside.Resume(h.cfg.Dir, h.cfg.dataParts()...)
	for _, folder := range finished {
		h.logSetAside(folder)
	}
	if err == nil {
		h.inheritOwnership()
	}
	return explainNotSetAside(err)
}

// startEmpty acts on Config.StartEmpty. The label is stored after the files have moved, and before
// the node makes new ones. So a crash neither skips the request nor repeats it on new data.
//
// The node asks nobody, and is often meant to give up a directory that is intact. So it cannot
// tell such a directory from a good volume that is mounted while the label is still set. Neither
// can it tell a removed node's directory from that of a peer which has never seen this node run.
func (h *Host) startEmpty(ctx context.Context) error {
	dir, label := h.cfg.Dir, h.cfg.StartEmpty
	if label == "" {
		return nil
	}
	if used, err := aside.LabelIsUsed(dir, label); err != nil {
		return err
	} else if used {
		h.log.Info("start-empty does nothing, because this directory knows its label", "label", label,
			"next", "remove the setting; to set the data aside again, give it another label")
		return nil
	}

	view, err := catalog.Inspect(h.catalogPath(), inUseWait)
	switch _, errDir := os.Lstat(dir); {
	case errors.Is(errDir, fs.ErrNotExist):
		return nil // noteStartEmpty stores the label once there is a directory
	case err == nil && view.Born && view.Incarnation == 0:
		// A restore has just made this directory, and the setting is left from an earlier one.
		h.log.Warn("start-empty does nothing, because no node has run from this directory yet", "label", label)
		return nil
	case h.cfg.NodeID == wire.NoNode || !h.cfg.Bootstrap && len(h.cfg.InitialCluster) == 0 && len(h.cfg.Join) == 0:
		return &catalog.ConfigError{Text: "start-empty needs the settings of a first start: the node's id, and members to join"}
	case err == nil && belongsToPeer(view, h.cfg.NodeID):
		return &catalog.UnsafeError{
			What: fmt.Sprintf("start-empty is meant for node %d, but %s has the data of its peer, node %d",
				h.cfg.NodeID, dir, view.Identity.NodeID),
			Next: "nothing was moved: remove start-empty, and give each node its own volume or data directory",
		}
	case errors.Is(err, catalog.ErrInUse):
		return err
	}
	// Nothing is moved if the settings, the certificate or the UDP socket would not do for a first
	// start. That also spares a swapped volume whose catalog has not given it away, if it has the
	// peer's certificate.
	if err := h.checkSettingsOfFirstStart(ctx); err != nil {
		return fmt.Errorf("%w; nothing was moved", err)
	}
	if err := h.refuseLoneSecondFounding(); err != nil {
		return fmt.Errorf("%w; nothing was moved", err)
	}
	if err := h.giveUpDirectory(aside.Requested); err != nil {
		return err
	}
	return bootstrap.Unmark(dir)
}

// belongsToPeer reports whether view is the catalog of another member than self, as after a swap of
// volumes. The catalog of a removed node whose machine gets a new id does not count: it may have
// missed the removal, but it knows no data directory for that id.
func belongsToPeer(view *catalog.View, self NodeID) bool {
	peer, _ := view.Topology.Find(view.Identity.NodeID)
	named, _ := view.Topology.Find(self)
	return view.Born && view.Identity.NodeID != self && peer.State != catalog.NodeRemoved && named.Generation != 0
}

// noteStartEmpty stores the label of Config.StartEmpty, so that it never acts here again.
func (h *Host) noteStartEmpty(context.Context) error {
	if h.cfg.StartEmpty == "" {
		return nil
	}
	return aside.UseLabel(h.cfg.Dir, h.cfg.StartEmpty)
}

// startOver clears a directory that is marked as superseded, and sets the Config up to join.
func (h *Host) startOver(context.Context) error {
	self, members, err := bootstrap.StartOver(h.cfg.Dir)
	if err != nil || len(members) == 0 {
		return err
	}

	// Take the node's id and cluster from the marker. A restart need not name them, and the catalog
	// is about to leave.
	id, cluster := bootstrap.MarkedNode(h.cfg.Dir)
	h.cfg.NodeID = cmp.Or(h.cfg.NodeID, id)
	h.cfg.Cluster = cmp.Or(h.cfg.Cluster, cluster)
	h.cfg.Join = append(h.cfg.Join, members...)
	h.cfg.InitialCluster = nil
	h.cfg.Bootstrap = false
	h.cfg.Advertise = cmp.Or(h.cfg.Advertise, self)
	return h.giveUpDirectory(aside.Superseded)
}

// giveUpDirectory leaves the directory without an identity and without data. It removes only a
// catalog that has applied nothing here, and records about replicas that never had an entry.
func (h *Host) giveUpDirectory(why aside.Reason) error {
	view, err := catalog.Inspect(h.catalogPath(), inUseWait)
	if errors.Is(err, catalog.ErrInUse) {
		return err
	}
	hasData := err != nil && !errors.Is(err, fs.ErrNotExist) || err == nil && view.Applied > 0 && view.Incarnation > 0
	if !hasData {
		hasData, err = h.replicasMayHoldData()
		if err != nil {
			return err
		}
	}
	if hasData {
		return h.setAside(why, h.cfg.dataParts())
	}

	if err := machinestate.OwnershipIn(h.cfg.Dir).ReleaseAll(); err != nil {
		return err
	}
	for _, name := range []string{"split", starts.FileName, "catalog.db"} {
		if err := os.Remove(filepath.Join(h.cfg.Dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return fileutil.SyncDir(h.cfg.Dir)
}

// setAsideWithoutCatalog keeps the files of a node that has lost its catalog, and is about to join.
// The catalog that is open by now is a new and empty one, and stays.
func (h *Host) setAsideWithoutCatalog(context.Context) error {
	if h.catalog.View().Born || len(h.cfg.Join) == 0 {
		return nil
	}
	hasData, err := h.replicasMayHoldData()
	if err != nil {
		return err
	}
	if !hasData {
		return machinestate.OwnershipIn(h.cfg.Dir).ReleaseAll()
	}
	isCatalog := func(part string) bool { return part == "catalog.db" }
	return h.setAside(aside.NoCatalog, slices.DeleteFunc(h.cfg.dataParts(), isCatalog))
}

func (h *Host) setAside(why aside.Reason, parts []string) error {
	folder, err := aside.Move(h.cfg.Dir, why, parts...)
	if err == nil {
		h.inheritOwnership()
		h.logSetAside(folder)
	}
	return explainNotSetAside(err)
}

func (h *Host) logSetAside(folder aside.Folder) {
	h.alertLog.Warn("this node starts as an empty one, and its earlier data is set aside",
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
	return fmt.Errorf("%w; nothing was deleted, and the next start goes on with it", err)
}

// explainFullDisk adds to an error of Open that the folders in aside/ take some of the space.
func (h *Host) explainFullDisk(err error) error {
	if !fileutil.IsDiskFull(err) {
		return err
	}
	if folders, _ := aside.List(h.cfg.Dir); len(folders) == 0 {
		return err
	}
	return fmt.Errorf("%w; data that was set aside takes space, and is never deleted to make room: "+
		"enlarge the disk, or see `flotilla aside list --data %s`", err, h.cfg.Dir)
}

// replicasMayHoldData is false only if the directory has no file with a state, and no log that has
// been used. What cannot be read may hold data. It fails only if another process has the log open.
func (h *Host) replicasMayHoldData() (bool, error) {
	damaged := false
	log, err := logstore.OpenReader(h.logPath(), func(c logstore.Corrupted) { damaged = damaged || !c.Harmless })
	switch {
	case errors.Is(err, logstore.ErrInUse):
		return false, err
	case err == nil:
		defer log.Close()
		if damaged || slices.ContainsFunc(log.Groups(), h.logIsInTheWay) {
			return true, nil
		}
	default:
		if _, err := os.Lstat(h.logPath()); !errors.Is(err, fs.ErrNotExist) {
			return true, nil
		}
	}
	return h.partWithState() != "", nil
}

// logIsInTheWay reports whether a first start would refuse to replace the log g. A join that was
// interrupted leaves a log of group 0 with only a base, which the next join may replace.
func (h *Host) logIsInTheWay(g wire.GroupState) bool {
	if g.Group == wire.MetadataGroup && len(h.cfg.Join) > 0 {
		g.HardState = wire.HardState{Vote: g.HardState.Vote}
	}
	return g.Err != nil || g.Last >= g.First || g.HardState != (wire.HardState{})
}

// partWithState returns the path of a directory that may have a group's state, or "".
func (h *Host) partWithState() string {
	for _, part := range h.cfg.stateParts() {
		if path := filepath.Join(h.cfg.Dir, part); owner.MayHoldFiles(path) {
			return path
		}
	}
	return ""
}

// checkNoStates refuses to found a cluster in a directory that still has the states of earlier
// groups. Their files are named by group id, so new groups would overwrite them, and they may be
// the last copy of their data.
func (h *Host) checkNoStates() error {
	path := h.partWithState()
	if path == "" {
		return nil
	}
	return &catalog.UnsafeError{
		What: path + " holds keyspaces or snapshots, but the catalog is gone",
		Next: "to set the files aside and go on as an empty node, start it with --start-empty ID:LABEL",
	}
}

// holdsCommands reports whether a replica of a data group may have applied a command.
func (h *Host) holdsCommands() bool {
	return slices.ContainsFunc(h.store.Groups(), func(g wire.GroupState) bool {
		return g.Group != wire.MetadataGroup && !h.neverApplied(&g)
	})
}

// inheritOwnership copies from the folders in aside/ which machines this node has written, so that
// it still knows after they are discarded. Without the mark a state is refused, and so stays. So a
// failure is only logged, and the next start tries again.
func (h *Host) inheritOwnership() {
	folders, err := aside.List(h.cfg.Dir)
	for _, f := range folders {
		err = errors.Join(err, machinestate.OwnershipIn(h.cfg.Dir).Inherit(machinestate.OwnershipIn(f.Path)))
	}
	if err != nil {
		h.log.Warn("it could not be recorded which states this node wrote before it set its data aside", "error", err)
	}
}

// sweeper returns what decides on the files that no replica uses. The node asks it about all groups
// at its start, and about one before each new replica.
func (h *Host) sweeper() *passedover.Sweeper {
	return &passedover.Sweeper{
		Keeper:            passedover.New(h.ctx, h.cfg.Dir, h.store, h.catalog.View),
		Snapshots:         h.snapshotFiles,
		CommitLog:         h.store.Commit,
		Keyspaces:         h.cfg.Keyspaces != nil,
		FileIndex:         h.keyspaces.FileIndex,
		SetAsideIfForeign: h.keyspaces.SetAsideIfForeign,
		Kept: func(folder aside.Folder, groups []GroupID) {
			h.alertLog.Warn("files that this node's catalog cannot account for are set aside",
				"path", folder.Path, "groups", groups,
				"next", "the catalog may be an older copy, and they may be the last copy of their keys: "+
					"see `flotilla aside list`")
		},
		NotRemoved: func(id GroupID, err error) {
			h.log.Warn("the files of a former replica cannot be removed", "group", id, "error", err)
		},
	}
}

// sweepUnusedFiles is a step of Open. It leaves a directory alone that is known to be an older
// copy, because the node will set all of that aside.
func (h *Host) sweepUnusedFiles(context.Context) error {
	if h.starts.Err() != nil {
		return nil
	}
	movedAway, err := h.sweeper().SweepAll()
	if err != nil {
		return fmt.Errorf("%w; nothing was lost: mend that, or move those files to another disk, "+
			"and start the node again", err)
	}
	for _, id := range movedAway {
		h.formerFiles.Store(id, true)
	}
	return nil
}

// storedGroup returns the catalog's entry of a group that has a log here. A catalog that is an
// older copy lacks the entry until it has applied its own log. A keyspace's file then shows the
// kind, since the keyspace's log must not be applied to another kind of machine.
func (h *Host) storedGroup(id GroupID) *catalog.Group {
	g := h.catalogGroup(id)
	if _, isNamed := h.catalog.View().FindGroup(id); !isNamed && g.Kind == "" && len(h.sweeper().FilesOf(id)) > 0 {
		g.Kind = catalog.KeyspaceKind
	}
	return g
}

// A node must not start on a folder of another data directory, such as a wrong volume. It would
// take the files there for its own, and could pass them on to its peers.

// ownedFolders returns the paths of the folders that name their owner.
func (h *Host) ownedFolders() (paths []string) {
	for _, part := range slices.Concat([]string{"log"}, h.cfg.stateParts()) {
		paths = append(paths, filepath.Join(h.cfg.Dir, part))
	}
	return paths
}

func (h *Host) keyspacesPath() string { return filepath.Join(h.cfg.Dir, KeyspaceDir) }

// checkOwners is a step of Open, before any of the folders is opened.
//
// A folder without a mark is taken at the first start after a release without marks. At any later
// one it must be empty, since it may come from a cluster that still runs such a release.
func (h *Host) checkOwners(context.Context) error {
	view := h.catalog.View()
	if !view.Born {
		return nil // a first start uses no files: it sets them aside, or refuses
	}
	const advice = "if that is a wrong volume, mount this node's own or an empty one in its place; " +
		"otherwise start it with --join and --start-empty ID:LABEL, which sets its files aside and joins again"

	for _, folder := range h.ownedFolders() {
		isMarked, err := owner.Check(folder, h.identity)
		foreign, isForeign := errors.AsType[*owner.ForeignError](err)
		switch {
		case isForeign && foreign.IsOfUnknownStart() && folder == h.keyspacesPath():
			// setAsideFilesOfOtherStarts decides on each file.
		case isForeign:
			return &catalog.UnsafeError{What: err.Error(), Next: advice}
		case err != nil:
			return err
		case !isMarked && owner.WasMarked(folder, h.identity, uint64(view.Incarnation)) && owner.MayHoldFiles(folder):
			return &catalog.UnsafeError{What: folder + " has files, but does not name this node as its owner", Next: advice}
		}
	}
	return nil
}

// unmarkEmptyFolders removes the marks of an earlier data directory before a new one is born. A
// crash after the birth would otherwise leave the node with folders that it refuses.
func (h *Host) unmarkEmptyFolders(context.Context) error {
	if h.catalog.View().Born || h.partWithState() != "" || slices.ContainsFunc(h.store.Groups(), h.logIsInTheWay) {
		return nil // this is a restart, or the birth will be refused
	}
	for _, folder := range h.ownedFolders() {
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
func (h *Host) setAsideFilesOfOtherStarts() (isOwnFolder bool, _ error) {
	if _, err := owner.Check(h.keyspacesPath(), h.identity); !errors.As(err, new(*owner.ForeignError)) {
		return true, nil
	}
	known := owner.KnownStarts(h.cfg.Dir, h.identity)
	isOwn := func(start string) bool { return slices.Contains(known, start) }
	ids, areAll, err := h.sweeper().FilesThatStay()
	for _, id := range ids {
		err = errors.Join(err, h.keyspaces.SetAsideUnlessWrittenBy(id, isOwn))
	}
	return areAll, err
}

// markFolders names the owner in each folder. A failure to do so is only logged, because a node
// must start on a full disk. The next start then takes folders without a mark.
func (h *Host) markFolders(context.Context) error {
	h.keyspaces.Identify(h.identity.ClusterID)
	ownsKeyspaces, err := h.setAsideFilesOfOtherStarts()
	if err != nil {
		return err
	}
	var marked []string
	for _, folder := range h.ownedFolders() {
		// If the keyspaces are missing at a restart, their place is left free for their volume.
		if _, missing := os.Stat(folder); missing == nil || h.firstStart || h.incarnation == 1 {
			err = errors.Join(err, owner.Mark(folder, h.identity))
			marked = append(marked, folder)
		}
	}
	start := owner.NewStart()
	h.keyspaces.SetWriter(string(start))
	if err == nil {
		err = owner.StoreProof(h.cfg.Dir, h.identity, uint64(h.incarnation), start, marked)
	}
	for _, folder := range marked {
		if err == nil && (ownsKeyspaces || folder != h.keyspacesPath()) {
			err = start.Mark(folder)
		}
	}
	if err != nil {
		h.log.Warn("the folders of the data directory cannot be marked as this node's", "error", err)
	}
	return nil
}
