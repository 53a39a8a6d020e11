package salvage

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"syscall"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/state"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
	"flotilla/raft/wire"
	"flotilla/salvage/internal/lostcatalog"
)

// This file finds the catalog that names the groups. A directory whose own catalog is damaged or
// missing is used all the same, with the first of these that exists:
//
//  1. the catalog of another directory, or a snapshot of group 0 in any of them;
//  2. the log of group 0, if it reaches back to the founding of the cluster;
//  3. Config.Catalog;
//  4. a catalog that is made up.
//
// The logs continue the first two. A keyspace that such a directory has and the catalog lacks is
// added to the catalog, under a name that is made from its id. So is one of which any other
// directory has a file or a snapshot.

// unknownCluster is the name of a cluster whose identity no catalog has.
const unknownCluster = "flotilla"

// readCatalog reads the catalog of d. If that is damaged or missing, it only sets d.NoCatalog.
func (j *job) readCatalog(ctx context.Context, d *directory) error {
	var view *catalog.View
	err := retryRead(ctx, func() (err error) {
		view, err = catalog.Inspect(catalogPath(d.path), lockWait)
		return err
	})
	_, damaged := errors.AsType[*catalog.CorruptionError](err)
	switch {
	case err == nil && view.Born:
		d.view, d.self = view, view.Identity
		return nil
	case err == nil:
		// A node that starts without its catalog creates an empty one.
		d.NoCatalog = &flotilla.ConfigError{Text: d.path + " has never been part of a cluster: leave it out"}
		j.addNote("%s is empty", catalogPath(d.path))
	case errors.Is(err, fs.ErrNotExist):
		d.NoCatalog = err
		j.addNote("%s is missing", catalogPath(d.path))
	case errors.Is(err, syscall.EIO):
		d.NoCatalog = err
		j.addNote("%s is not used: %v", catalogPath(d.path), j.flagUnreadable(err))
	case damaged:
		d.NoCatalog = err
		j.addNote("%s is damaged, and is not used", catalogPath(d.path))
	default:
		return err
	}
	d.self.Generation = d.starts.Own().Generation
	return nil
}

// hasData reports whether d has anything besides a catalog.
func (d *directory) hasData() bool {
	hasFiles := owner.MayHoldFiles(filepath.Join(d.path, flotilla.KeyspaceDir)) ||
		machinestate.DirectoriesIn(d.path).MayHoldState()
	return hasFiles || len(d.snapshots) > 0 || (d.log != nil && len(d.log.Groups()) > 0)
}

// disks returns the generations of the data directories that d has heard of, with its own.
func (d *directory) disks() (all []wire.Generation) {
	if d.view != nil {
		return disksOf(d.view)
	}
	all = append(all, d.self.Generation)
	if r := d.replica(wire.MetadataGroup); r != nil {
		for _, peer := range r.Membership.Members() {
			all = append(all, d.starts.Seen(peer).Generation)
		}
	}
	return slices.DeleteFunc(all, func(g wire.Generation) bool { return g == 0 })
}

func disksOf(view *catalog.View) []wire.Generation {
	all := []wire.Generation{view.Identity.Generation}
	for _, n := range view.Topology.Nodes {
		all = append(all, n.Generation)
	}
	return slices.DeleteFunc(all, func(g wire.Generation) bool { return g == 0 })
}

// mayBelongTo reports whether d may be of the cluster that has had the given disks. A log does not
// name its cluster, so without a catalog only the record of starts can say that it is not.
func (d *directory) mayBelongTo(disks []wire.Generation) bool {
	own := d.disks()
	isShared := func(g wire.Generation) bool { return slices.Contains(disks, g) }
	return len(own) == 0 || len(disks) == 0 || slices.ContainsFunc(own, isShared)
}

// identify checks that the directories are of one cluster, and finds that cluster's id and name.
func (j *job) identify() error {
	first := j.dirs[0]
	if i := slices.IndexFunc(j.dirs, func(d *directory) bool { return d.view != nil }); i >= 0 {
		first = j.dirs[i]
	}
	for _, d := range j.dirs {
		if d.view != nil && d.self.ClusterID != first.self.ClusterID {
			return fmt.Errorf("%w: %s is of cluster %s, %s of cluster %s",
				ErrMismatch, first.path, first.self.ClusterID, d.path, d.self.ClusterID)
		}
		if d.view == nil && !d.mayBelongTo(first.disks()) {
			return fmt.Errorf("%w: %s has no catalog, and none of the disks that it has recorded is known to %s",
				ErrMismatch, d.path, first.path)
		}
	}

	j.identity = first.self
	if given := j.cfg.Catalog; first.view == nil && given != nil {
		if first.mayBelongTo(disksOf(given)) {
			j.given, j.identity = given, given.Identity
		} else {
			j.addNote("%s has no record of any disk of the cluster whose catalog was given, "+
				"so that catalog is not used", first.path)
		}
	}
	j.report.Cluster = cmp.Or(j.identity.ClusterName, unknownCluster)
	return nil
}

// isAnonymous reports whether the cluster's id is lost.
func (j *job) isAnonymous() bool { return j.identity.ClusterID == wire.ClusterID{} }

// clusterID returns the cluster's id, or one that is made up if it is lost.
func (j *job) clusterID() wire.ClusterID {
	if !j.isAnonymous() {
		return j.identity.ClusterID
	}
	sum := sha256.Sum256(fmt.Append(nil, "flotilla salvage ", j.dirs[0].self.Generation))
	return wire.ClusterID(sum[:len(wire.ClusterID{})])
}

// findCatalog sets j.catalog, and returns the history of group 0 that leads to it.
func (j *job) findCatalog(ctx context.Context) (*history, error) {
	meta, err := j.findHistory(ctx, wire.MetadataGroup)
	if err != nil {
		return nil, err
	}
	hasOwnCatalog := meta.baseCatalog != nil || meta.snapshot != nil
	switch {
	case hasOwnCatalog:
		j.catalog, err = j.rebuildCatalog(ctx, meta)
		if err != nil {
			return nil, err
		}
	case j.given != nil:
		j.addNote("no directory has a catalog, so the names of the groups are those that the cluster has now")
		j.catalog = j.given
	default:
		j.catalog = lostcatalog.Blank()
	}
	if !hasOwnCatalog {
		// No log is known to continue this catalog.
		meta = &history{baseCatalog: j.catalog, index: j.catalog.Applied, lastDir: j.dirs[0].path, mayEndEarly: true}
	}
	if j.isAnonymous() {
		j.addNote("the cluster's id and name were only in catalog.db: it is called %s here", j.report.Cluster)
	}

	for _, d := range j.dirs {
		if d.view == nil {
			d.self.NodeID = lostcatalog.NodeOf(j.catalog, d.self.Generation)
		}
		j.report.Nodes = append(j.report.Nodes, d.self.NodeID)
	}
	return meta, j.editCatalog(hasOwnCatalog)
}

// foundingCatalog returns the catalog with which the cluster was founded, and the directory whose
// log shows it. Both are nil if no log does.
func (j *job) foundingCatalog() (*catalog.View, *directory) {
	for _, d := range j.dirs {
		if d.log == nil {
			continue
		}
		if view := lostcatalog.Founding(d.log, d.self.Generation, j.keyspacesIn(d)); view != nil {
			j.addNote("no directory has a catalog, so it is rebuilt from the log in %s", d.path)
			return view, d
		}
	}
	return nil, nil
}

// keyspacesIn returns the groups whose file, snapshot or log in d is that of a keyspace, sorted.
func (j *job) keyspacesIn(d *directory) []wire.GroupID {
	found := map[wire.GroupID]bool{}
	if d.log != nil {
		for _, id := range lostcatalog.Keyspaces(d.log) {
			found[id] = true
		}
	}
	for id, states := range j.diskStates {
		if slices.ContainsFunc(states, d.hasAsKeyspace) {
			found[id] = true
		}
	}
	for id, snapshots := range d.snapshots {
		if !found[id] && slices.ContainsFunc(snapshots, isOfKeyspace) {
			found[id] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

// straysIn returns the keyspaces of which d has a file or a snapshot, although j.catalog has never
// heard of them. The catalog of d is then older than those files.
func (j *job) straysIn(d *directory) (ids []wire.GroupID) {
	isUnknown := func(id wire.GroupID) bool {
		_, isNamed := j.catalog.FindGroup(id)
		_, isImported := j.catalog.FindImport(id)
		return !isNamed && !isImported
	}
	for id, states := range j.diskStates {
		if isUnknown(id) && slices.ContainsFunc(states, d.hasAsKeyspace) {
			ids = append(ids, id)
		}
	}
	for id, snapshots := range d.snapshots {
		if isUnknown(id) && slices.ContainsFunc(snapshots, isOfKeyspace) {
			ids = append(ids, id)
		}
	}
	return ids
}

// hasAsKeyspace reports whether s is the file of a keyspace in d.
func (d *directory) hasAsKeyspace(s diskState) bool {
	return s.dir == d && filepath.Base(filepath.Dir(s.Path)) == flotilla.KeyspaceDir
}

func isOfKeyspace(s snapshot) bool {
	return s.read(func(body io.Reader) error {
		_, err := state.NewReader(body)
		return err
	}) == nil
}

// editCatalog adds the keyspaces that j.catalog would hide, and applies Config.Only. own says that
// the catalog comes from the directories.
func (j *job) editCatalog(own bool) (err error) {
	isBlank := !own && j.given == nil
	var unnamed []wire.GroupID
	for _, d := range j.dirs {
		if d.view != nil {
			unnamed = append(unnamed, j.straysIn(d)...)
			continue
		}
		for _, id := range j.keyspacesIn(d) {
			// A catalog from elsewhere may have deleted the keyspace long after d was last used.
			if g, found := j.catalog.FindGroup(id); !found || (g.Deleted && !own) {
				unnamed = append(unnamed, id)
			}
		}
	}
	unnamed = slices.Compact(slices.Sorted(slices.Values(unnamed)))
	switch {
	case isBlank && len(unnamed) == 0:
		return j.dirs[0].NoCatalog
	case isBlank:
		j.addNote("no catalog is left, so only keyspaces are saved, and neither kv nor any other group")
	case len(unnamed) == 0 && j.cfg.Only == nil:
		return nil
	}

	view := j.catalog
	if len(unnamed) > 0 {
		view = lostcatalog.WithKeyspaces(view, unnamed)
	}
	if isBlank || j.cfg.Only != nil {
		view, j.emptyKV = lostcatalog.WithEmptyKV(view)
	}
	if j.cfg.Only != nil {
		for _, g := range view.Groups {
			if !g.Deleted && g.ID != j.emptyKV && !slices.Contains(j.cfg.Only, g.ID) {
				view.LeaveOut(g.ID)
			}
		}
	}
	j.catalog, err = lostcatalog.Checked(view)
	if err != nil {
		return err
	}
	for _, id := range unnamed {
		if name := j.catalog.NameOf(id); name != "" {
			j.addNote("group %d: no catalog has this keyspace, so it is saved as %s, without trust and settings", id, name)
		}
	}
	j.unnamed = unnamed
	return nil
}
