package ship

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"reflect"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/timeline"
)

// SnapshotRate is how many bytes a second the snapshots of one group may add to the backup, unless
// the settings demand a shorter interval.
const SnapshotRate = 100 << 10

// snapshotSaver uploads snapshots of the catalog and of the other groups that are not keyspaces.
type snapshotSaver struct {
	*local.Node
	positions  *progress.Positions
	forks      *timeline.ForkDetector
	reconciler *timeline.Reconciler
	audits     *audits
	uploadJobs *uploadJobs
	rewrites   *rewrites

	mu sync.Mutex
	// savedBytes is the size of the last snapshot that this node saved of each group.
	savedBytes map[flotilla.GroupID]int64
	// lastCatalog is the catalog that this node knows to be saved in the series lastCatalogSeries,
	// or nil.
	lastCatalog       *catalog.View
	lastCatalogSeries uint64
	// catalogs uploads the catalogs. hurried contains the groups whose next snapshot does not wait
	// for its interval. mu guards neither.
	catalogs CatalogWriter
	hurried  sync.Map
}

// hurry makes the next round save the group g if it changed, without waiting for its interval.
func (s *snapshotSaver) hurry(g flotilla.GroupID) { s.hurried.Store(g, nil) }

// checkAnchors reports whether the objects on which the newest catalog builds are intact.
func (s *snapshotSaver) checkAnchors(ctx context.Context, t *local.Target) (intact bool, _ error) {
	return s.catalogs.checkAnchors(ctx, t)
}

// forgetLastCatalog makes the next round compare the catalog with the newest saved one.
func (s *snapshotSaver) forgetLastCatalog() { s.setLastCatalog(nil, 0) }

func (s *snapshotSaver) setSavedBytes(g flotilla.GroupID, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.savedBytes == nil {
		s.savedBytes = map[flotilla.GroupID]int64{}
	}
	s.savedBytes[g] = size
}

// saveInterval returns the time between two snapshots of the group g, if it keeps changing. Each is
// a full copy, so a larger group waits longer.
func (s *snapshotSaver) saveInterval(g flotilla.GroupID, settings catalog.Backup) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	seconds := min(s.savedBytes[g]/SnapshotRate, settings.EverySeconds)
	return max(time.Duration(seconds)*time.Second, local.MinEvery)
}

func (s *snapshotSaver) setLastCatalog(view *catalog.View, series uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastCatalog, s.lastCatalogSeries = view, series
}

// lastCatalogOf returns the catalog that this node knows to be saved in a series, or nil.
func (s *snapshotSaver) lastCatalogOf(series uint64) *catalog.View {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lastCatalogSeries != series {
		return nil
	}
	return s.lastCatalog
}

// saveOtherGroups starts jobs that save snapshots of the groups that are not keyspaces.
//
// The coordinator saves the catalog whenever it changes in more than the placement of replicas.
// Each other group is saved by its leader after a change, at most once in its saveInterval. A node
// that is relieved of one of these duties clears its last error for it.
func (s *snapshotSaver) saveOtherGroups(t *local.Target, view *catalog.View) {
	if !s.IsCoordinator() {
		s.WorkErrors.Record(local.WorkCatalog, nil)
		s.forgetLastCatalog() // Another coordinator may save another catalog meanwhile.
		s.catalogs.forget()
	} else if s.maySaveCatalog(view) {
		s.saveCatalog(t, view)
	}

	leads := false
	for g := range view.Live() {
		// Only keyspaces have names.
		if g.Name != "" || g.ID == wire.MetadataGroup {
			continue
		}
		r, _ := s.Host.Replica(g.ID)
		// A group is unverified until its log is known to agree with its backup.
		if r.Leader != s.Host.NodeID() || r.Err != nil || s.forks.IsUnverified(g.ID) {
			continue
		}
		leads = true
		at, known, _ := s.positions.Position(g.ID)
		// The group was never saved, or an audit did not find its snapshot.
		missing := !known || s.audits.of(g.ID).Baseless
		// Entries without a command, as after an election, lose nothing by waiting.
		interval := time.Duration(t.Settings.EverySeconds) * time.Second
		if inside.Group(s.Host.Group(g.ID)).LastCommand() > at.Index {
			interval = s.saveInterval(g.ID, t.Settings)
		}
		_, isHurried := s.hurried.LoadAndDelete(g.ID)
		if missing || (r.Applied > at.Index && (isHurried || at.SnapshotOlderThan(interval))) {
			s.uploadJobs.Begin(g.ID, local.WorkSnapshots, snapshotTimeout, func(ctx context.Context) error {
				_, err := s.SaveGroup(ctx, t, g.ID)
				return err
			})
		}
	}
	if !leads {
		s.WorkErrors.Record(local.WorkSnapshots, nil)
	}
}

// saveCatalog starts a job that saves the catalog. It does nothing if this node already saved an
// equivalent catalog, unless an audit found that one missing, or it must be replaced by a whole
// one.
func (s *snapshotSaver) saveCatalog(t *local.Target, view *catalog.View) {
	s.mu.Lock()
	tookOver := s.lastCatalog == nil
	current := !tookOver && s.lastCatalogSeries == t.Settings.Series && !catalogsDiffer(s.lastCatalog, view)
	if current {
		s.lastCatalog = view // The next comparison is cheaper against a recent view.
	}

	s.mu.Unlock()
	lost := s.audits.of(wire.MetadataGroup).Baseless
	if _, isWholeDue := s.catalogs.dueIndex(t); current && !lost && !isWholeDue {
		return
	}

	// A new coordinator may rely on its predecessor's catalog only if audits check that, and they
	// check only groups with a position.
	_, audited, _ := s.positions.Position(wire.MetadataGroup)
	mayBeSaved := tookOver && audited && !lost
	s.uploadJobs.Begin(wire.MetadataGroup, local.WorkCatalog, jobTimeout, func(ctx context.Context) error {
		isSaved := false
		if mayBeSaved {
			newest, found := FindCatalog(ctx, t, view)
			isSaved = found && s.catalogs.takeOver(ctx, t, newest)
		}
		if !isSaved {
			if err := s.UploadCatalog(ctx, t, view); err != nil {
				return err
			}
		}
		s.setLastCatalog(view, t.Settings.Series)
		return nil
	})
}

// UploadCatalog saves the catalog, which is view or a later one, and then its digest.
func (s *snapshotSaver) UploadCatalog(ctx context.Context, t *local.Target, view *catalog.View) error {
	if !s.Leads(wire.MetadataGroup) {
		// If group 0 has no leader, save the newest reachable catalog rather than fail.
		ctx = catalogsync.WithMode(ctx, catalogsync.BestEffort)
	}
	key, err := s.SaveGroup(ctx, t, wire.MetadataGroup)
	if err != nil {
		return err
	}

	holdsView := !catalogsDiffer(view, s.Host.View())
	if holdsView {
		// Without the digest, the next coordinator merely saves the catalog again.
		s.rewrites.rewrite(ctx, t, local.WorkDigest, func(ctx context.Context, t *local.Target) error {
			return putCatalogDigest(ctx, t, key, view)
		})
	}
	return nil
}

// withoutPlacement returns g without the fields that say where its replicas are.
func withoutPlacement(g catalog.Group) catalog.Group {
	g.Voters = nil
	g.Learners = nil
	g.Leader = 0
	g.Origin = wire.Membership{}
	g.Members = wire.Membership{}
	g.Since = nil
	g.Lost = nil
	g.Left = nil
	g.Spreading = false
	return g
}

// catalogsDiffer reports whether two catalogs differ in more than where the replicas are.
func catalogsDiffer(was, now *catalog.View) bool {
	for g := range now.ChangedSince(was) {
		old, found := was.FindGroup(g.ID)
		if !found || !reflect.DeepEqual(withoutPlacement(old), withoutPlacement(*g)) {
			return true
		}
	}
	return was.Routing.Version != now.Routing.Version || was.Level() != now.Level()
}

// SaveGroup uploads a snapshot of a group, and returns its key. That key must be chosen before the
// snapshot is made, but the snapshot's log index is known only afterwards. So the key contains the
// index that was applied just before.
func (s *snapshotSaver) SaveGroup(ctx context.Context, t *local.Target, id flotilla.GroupID) (key string, err error) {
	// The keys order the catalogs. A node that just restarted would choose one from its old state,
	// and then store the present state under it. So it catches up first.
	if id == wire.MetadataGroup {
		if err := inside.CatchUp(ctx, s.Host, catalogsync.ModeOf(ctx)); err != nil {
			return "", fmt.Errorf("group %d: %w", id, err)
		}
	}

	r, _ := s.Host.Replica(id)
	now := time.Now().UnixMilli()
	e := records.Extent{Kind: records.KindSnapshot, Group: id, To: r.Applied, First: now, Last: now}
	after := progress.Position{Group: id, Shipped: now, BaseAt: now}
	var size int64
	export := func(to io.Writer) error {
		counted := &byteio.CountingWriter{To: to}
		header, err := s.Host.Group(id).Export(ctx, counted)
		after.Index, size = header.Index, counted.N
		return err
	}

	if id != wire.MetadataGroup {
		tied := s.tiesOfSnapshot(e)
		key = e.Key(t.TimelineID)
		err = t.PutPiece(ctx, e, func(w *records.ObjectWriter) error { return w.Add(e, tied, export) })
	} else {
		tied := records.Ties{Parent: s.parentOfCatalog()}
		// A catalog needs no revision, so the field carries a mark by which readers find the
		// deletions.
		e.Revision = contents.DeletionMark(s.Host.View())
		e.To = s.catalogIndex(t, r.Applied)
		var file bytes.Buffer
		err = export(&file)
		if err == nil {
			key, err = s.catalogs.Put(ctx, t, s.Host.View().Level(), e, tied, file.Bytes())
		}
	}
	if err != nil {
		return "", fmt.Errorf("group %d: %w", id, err)
	}
	s.setSavedBytes(id, size)
	s.audits.clearWork(id)
	s.positions.Announce(ctx, t, []progress.Position{after})
	return key, nil
}

// parentOfCatalog returns the parent hash for the next catalog.
func (s *snapshotSaver) parentOfCatalog() records.ParentHash {
	saved, _, _ := s.positions.Position(wire.MetadataGroup)
	return records.ParentHashAfterCatalog(saved.Index)
}

// catalogIndex returns the index for the key of a catalog, given the applied index of group 0. A
// recovery compares it with View.Applied, which does not count empty entries. So those are left out
// here too, unless the key would then sort before the last saved catalog's.
//
// An unchanged catalog that ends a run keeps the index of the diff that it replaces, and sorts
// after that by its time. View.Applied would count the command of each election since.
func (s *snapshotSaver) catalogIndex(t *local.Target, applied wire.Index) wire.Index {
	view, last := s.Host.View(), s.lastCatalogOf(t.Settings.Series)
	newest, isDue := s.catalogs.dueIndex(t)
	if isDue && last != nil && !catalogsDiffer(last, view) {
		return newest
	}
	saved, _, _ := s.positions.Position(wire.MetadataGroup)
	if view.Applied > saved.Index {
		return view.Applied
	}
	return applied
}

// tiesOfSnapshot returns the ties of a snapshot of a group that is neither a keyspace nor group 0.
// Both name its last command, and are zero if there is none.
func (s *snapshotSaver) tiesOfSnapshot(e records.Extent) (tied records.Ties) {
	for index := e.To; index > 0 && tied.Last.Index == 0; index-- {
		commands, _, err := s.Host.Group(e.Group).Commands(index-1, index, 1)
		if err != nil {
			tied.Last = records.CommandID{Index: index}
		} else if len(commands) > 0 {
			tied.Last = records.CommandID{Index: index, Term: commands[0].Term}
		}
	}
	tied.Parent = records.ParentHashOfSnapshot(tied.Last)
	return tied
}

// maySaveCatalog reports whether the coordinator may save its catalog. An acting coordinator may do
// so only if its catalog is newer than the saved one, or if an audit found the saved one missing.
func (s *snapshotSaver) maySaveCatalog(view *catalog.View) bool {
	meta, _ := s.Host.Replica(wire.MetadataGroup)
	saved, _, _ := s.positions.Position(wire.MetadataGroup)
	// In any case the local replica of group 0 must be healthy, and known to continue the history
	// in the folder.
	return meta.Err == nil && !s.forks.IsUnverified(wire.MetadataGroup) && s.reconciler.IsReconciled(view) &&
		(s.Leads(wire.MetadataGroup) || meta.Applied > saved.Index || s.audits.of(wire.MetadataGroup).Baseless)
}
