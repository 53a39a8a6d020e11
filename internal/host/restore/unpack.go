package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/admin/saved"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

// Restored describes the result of Run.
type Restored struct {
	Identity            catalog.Identity
	Epoch               epoch.Epoch
	From                archive.Manifest
	Sum                 [32]byte
	Nodes, Groups, Here int
	Keyspaces           int
	Revision            int64
	Bytes               uint64
	Notes               string
}

// Run creates the data directory of one node of a new cluster, from the archive of a saved cluster.
// Every node of the new cluster runs it on the same archive. It takes these steps:
//
//  1. It reads the saved catalog, and plans the new cluster: its nodes, its epoch, and the members
//     of each group.
//  2. It writes a snapshot of each group that gets a replica on this node.
//  3. It creates an empty log for each of those groups, which begins after the snapshot.
//  4. It writes the new catalog into a temporary subdirectory, and then moves it into place. Only
//     that makes the directory usable.
//
// After an error Run removes what it wrote. After a crash the next Run does so.
//
// The error may be a *catalog.ConfigError, *catalog.NotEmptyError, *pki.Error or
// *snapshotstream.VersionError. It may also be ErrInUse, snapshotstream.ErrCorrupt,
// wire.ErrNoSpace, an error of the file system, or the cause of ctx.
func Run(ctx context.Context, cfg Config) (Restored, error) {
	if err := cfg.Validate(); err != nil {
		return Restored{}, err
	}
	f, err := os.Open(cfg.Archive)
	if err != nil {
		return Restored{}, cfg.wrap(err)
	}
	defer f.Close()
	src, err := readArchive(ctx, f, cfg.Progress)
	if err != nil {
		return Restored{}, cfg.wrap(err)
	}
	return RunFrom(cfg, src)
}

// RunFrom is like Run, but reads the saved cluster from src instead of from an archive file.
// Config.Archive then serves only as the name of the source in errors.
func RunFrom(cfg Config, src saved.Stream) (Restored, error) {
	if err := cfg.Validate(); err != nil {
		return Restored{}, err
	}
	r, err := run(&cfg, src)
	if err != nil {
		return Restored{}, cfg.wrap(err)
	}
	return r, nil
}

func (c *Config) wrap(err error) error {
	if fileutil.IsDiskFull(err) {
		err = fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	return fmt.Errorf("restore %s to %s: %w", c.Archive, c.Dir, err)
}

func run(cfg *Config, src saved.Stream) (Restored, error) {
	name := cmp.Or(cfg.Cluster, src.Manifest().Cluster)
	credentials, err := cfg.credentials(name)
	if err != nil {
		return Restored{}, err
	}

	old, _ := src.Catalog()
	// The saved catalog's list of revoked certificates is restored too. If this node's certificate
	// is on it, no other node would accept this node.
	if err := certauth.CheckRevoked(old, credentials.Certificate.Leaf); err != nil {
		return Restored{}, &catalog.ConfigError{
			Text: fmt.Sprintf("node %d: %v: issue a new one with 'flotilla cert node'", cfg.NodeID, err),
		}
	}
	b := &builder{cfg: cfg, src: src, highestEpoch: max(src.Manifest().Epoch, old.Epoch, src.Epoch())}
	b.plan = bootstrap.Refounding{
		Name:      name,
		Nodes:     cfg.Nodes,
		Authority: bootstrap.AuthorityOf(credentials),
		Old:       old,
	}
	b.plan.OldID = src.Manifest().ClusterID
	b.bumpTime, err = cfg.bumpTime(src.Manifest().Saved)
	if err != nil {
		return Restored{}, err
	}
	b.plan.BumpTime = b.bumpTime.UnixMicro()

	b.plan.Epoch, err = cfg.initialEpoch(b.highestEpoch)
	if err != nil {
		return Restored{}, err
	}

	dir, err := lockDirectory(cfg.Dir)
	if err != nil {
		return Restored{}, err
	}

	r, err := b.build(dir.path, dir.building)
	if err == nil {
		err = dir.publish()
	}
	return r, errors.Join(err, dir.cleanUp())
}

// builder writes the contents of a data directory: a snapshot of each group that has a replica on
// this node, a log for each that begins after its snapshot, and the catalog.
type builder struct {
	cfg *Config
	src saved.Stream
	// plan describes the new cluster, and is the same at every node. plan.Old is the saved catalog.
	plan         bootstrap.Refounding
	highestEpoch epoch.Epoch // the highest epoch in the archive
	// bumpTime is the time from which the new revisions, log indexes and group ids are derived.
	bumpTime time.Time
	// bases says, for each group on this node, at which index and term its log begins.
	bases []bootstrap.Base
	// savedIndexes has the saved index of each group whose log begins at a higher one.
	savedIndexes map[wire.GroupID]wire.Index
	// spaceNeeded is the further disk space that the node will need at its first start.
	spaceNeeded     spaceNeeded
	highestRevision int64 // the highest revision with which a keyspace here begins
	// keyspaceNotes maps each note for the operator to the names of the keyspaces that it concerns.
	keyspaceNotes map[string][]string
}

// build writes the snapshots and logs into the data directory dir, and the catalog into the
// temporary directory building.
func (b *builder) build(dir, building string) (Restored, error) {
	if err := b.writeSnapshots(dir, filepath.Join(building, scratchName)); err != nil {
		return Restored{}, err
	}
	// Get the saved catalog again. Now that the source has been read to its end, the groups that it
	// has left out are marked as deleted.
	b.plan.Old, _ = b.src.Catalog()
	b.plan.Archive = b.src.Sum()
	if err := b.cfg.checkIsNew(b.plan.ClusterID()); err != nil {
		return Restored{}, err
	}
	groups := b.plan.Groups()
	store, err := logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), FreeBytes: b.cfg.Free})
	if err != nil {
		return Restored{}, err
	}

	if err := errors.Join(bootstrap.CreateBases(store, groups, b.bases), store.Close()); err != nil {
		return Restored{}, err
	}
	id, first := b.plan.Of(b.cfg.NodeID)
	next := b.plan.Old.NextGroupID()
	view := first.PickingFrom(next, b.leap().GroupID(next))
	if storesSavedIndex(view.Level()) {
		for g := range view.Live() {
			g.SavedIndex = b.savedIndexes[g.ID]
		}
	}
	c, err := catalog.Open(filepath.Join(building, catalogName), catalog.Options{FreeBytes: b.cfg.Free})
	if err != nil {
		return Restored{}, err
	}

	if err := errors.Join(c.Refound(id, view), c.Close()); err != nil {
		return Restored{}, err
	}
	r := Restored{
		Identity: id,
		Epoch:    b.plan.Epoch,
		From:     b.src.Manifest(),
		Sum:      b.src.Sum(),
		Bytes:    b.src.Bytes(),
		Nodes:    len(b.cfg.Nodes),
		Here:     len(b.bases),
		Revision: b.highestRevision,
		Notes:    carry.JoinNotes(b.notes()),
	}
	for g := range view.Live() {
		r.Groups++
		if g.Kind == catalog.KeyspaceKind {
			r.Keyspaces++
		}
	}
	return r, nil
}

// writeSnapshots reads the source to its end and writes the snapshots of this node's groups. Group
// 0 needs no snapshot, because its state is the catalog. scratch is the path for a directory of
// temporary files.
func (b *builder) writeSnapshots(dir, scratch string) error {
	store, err := snapshotstream.Open(snapshotstream.Config{Dir: dir, Free: b.cfg.Free})
	if err == nil {
		err = os.Mkdir(scratch, 0o700)
	}
	if err != nil {
		return err
	}

	view := catalog.View{Groups: b.plan.Groups()}
	_, meta := b.src.Catalog()
	b.savedIndexes = map[wire.GroupID]wire.Index{}
	b.bases = []bootstrap.Base{{Group: wire.MetadataGroup, Index: meta.Index, Term: meta.Term}}
	err = b.src.Each(scratch, func(g saved.Snapshot) error {
		// Check that the new cluster's epoch also exceeds that of this snapshot.
		if _, err := b.cfg.initialEpoch(max(b.highestEpoch, g.Epoch)); err != nil {
			return err
		}
		group, _ := view.FindGroup(g.Group)
		g.Body, err = b.prepare(&group, g.Body)
		if err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		if first := b.firstIndex(&group, g.Index); first != g.Index {
			b.savedIndexes[g.Group], g.Index = g.Index, first
		}
		// Skip a group that gets no replica on this node. Origin is the group's first membership in
		// the new cluster.
		if !group.Origin.Contains(b.cfg.NodeID) {
			return nil
		}

		if err := b.writeSnapshot(store, g, group.Origin); err != nil {
			return fmt.Errorf("group %d: %w", g.Group, err)
		}
		b.bases = append(b.bases, bootstrap.Base{Group: g.Group, Index: g.Index, Term: g.Term})
		return nil
	})
	err = cmp.Or(err, os.RemoveAll(scratch))
	if err != nil {
		return err
	}
	return b.checkSpace(dir)
}

// prepare returns the state to write for the group g. It adds to the plan and may refuse the
// restore, both of which must be the same at every node. So it is called even if the group gets no
// replica here.
func (b *builder) prepare(g *catalog.Group, state io.Reader) (io.Reader, error) {
	switch {
	case g.Kind == "":
		return b.raiseKV(state)
	case g.Kind != catalog.KeyspaceKind:
		return state, nil
	}
	return b.noteKeyspace(g, state)
}

func (b *builder) leap() revisions.Leap {
	return revisions.Leap{At: b.bumpTime, Saved: b.src.Manifest().Saved}
}

// firstIndex returns the index of the restored snapshot of the data group g, after which its log
// begins. It is above every index that a reader of the group's commands may have seen, so that such
// a reader gets ErrCompacted.
//
// A keyspace keeps the saved index. Its readers follow revisions, and the continuous backup
// compares its log with that of earlier timelines by index.
func (b *builder) firstIndex(g *catalog.Group, saved wire.Index) wire.Index {
	if g.Kind == catalog.KeyspaceKind {
		return saved
	}
	return b.leap().Index(saved)
}

// writeSnapshot writes one group's snapshot, with origin as its membership. The state of a keyspace
// goes through writeKeyspace, which raises its revision. Any other state is copied unchanged.
func (b *builder) writeSnapshot(store *snapshotstream.Store, g saved.Snapshot, origin wire.Membership) error {
	w, err := store.Create(snapshotstream.State{
		Group:      g.Group,
		Index:      g.Index,
		Term:       g.Term,
		Membership: origin,
		Epoch:      snapshotstream.Epoch(b.plan.Epoch),
	})
	if err != nil {
		return err
	}

	if old, _ := b.plan.Old.FindGroup(g.Group); old.Kind == catalog.KeyspaceKind {
		err = b.writeKeyspace(w, g, origin)
	} else {
		_, err = io.Copy(w, g.Body)
	}
	if err != nil {
		return errors.Join(err, w.Abort())
	}
	_, err = w.Commit()
	return err
}
