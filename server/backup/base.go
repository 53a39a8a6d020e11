package backup

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"reflect"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/internal/util/byteio"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

const (
	// maxJobs is the most jobs that a node runs concurrently. Each takes up to 64 MiB of memory. A
	// job that saves the catalog may exceed the limit.
	maxJobs = 2
	// An upload may take jobTimeout, plus one second for each slowestUpload bytes.
	jobTimeout    = 2 * time.Minute
	slowestUpload = 256 << 10
	// snapshotTimeout is the time limit for saving a group that is not a keyspace. It is fixed,
	// because the size of such a group is not known in advance.
	snapshotTimeout = time.Hour
	// jobBackoff is how long a group waits after its job has failed, so that it does not starve
	// the others.
	jobBackoff = 4 * shipInterval
)

// snapshotRate is how many bytes a second the snapshots of one group may add to the backup, as long
// as the settings allow so long an interval.
const snapshotRate = 100 << 10

// uploadJobs tracks the uploads that run in the background. A group has at most one such job.
//
// The Shipper uploads (ships) new data to the backup's bucket in short periodic rounds. Two kinds
// of objects are too large for a round, and get a job: the base of a large keyspace, which is a
// full copy of it, and the snapshot of a group that is not a keyspace.
//
// This file uses these terms of the package:
//   - A target is the destination of the backup, with its settings.
//   - An extent says which part of a group's history an object holds.
//   - A position says how far a group has been shipped. After an upload, announce records the new
//     position and tells the other nodes.
//   - An audit compares the bucket with what should be there. It sets Baseless for a group whose
//     base or snapshot is missing.
//   - A parent hash is stored with an object, so that objects of different histories are not
//     combined.
type uploadJobs struct {
	*Node

	mu      sync.Mutex
	running map[flotilla.GroupID]bool
	// failed has the time at which a group's last job has failed.
	failed map[flotilla.GroupID]time.Time
}

// snapshotSaver uploads snapshots of the catalog and of the other groups that are not keyspaces.
type snapshotSaver struct {
	*Node
	positions  *Positions
	forks      *forkDetector
	reconciler *Reconciler
	audits     *audits
	uploadJobs *uploadJobs
	rewrites   *rewrites

	mu sync.Mutex
	// savedBytes has the size of the last snapshot that this node has saved of a group.
	savedBytes map[flotilla.GroupID]int64
	// lastCatalog is the catalog that this node knows to be saved, or nil. lastCatalogSeries is the
	// backup's Series at that time, a number that changes when the backup starts over.
	lastCatalog       *catalog.View
	lastCatalogSeries uint64
	// catalogs uploads the catalogs. The keys of hurried are the groups whose next snapshot is not
	// to wait for its interval. mu guards neither.
	catalogs catalogWriter
	hurried  sync.Map
}

func (j *uploadJobs) has(g flotilla.GroupID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.running[g]
}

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
	seconds := min(s.savedBytes[g]/snapshotRate, settings.EverySeconds)
	return max(time.Duration(seconds)*time.Second, MinEvery)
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

// areIdle reports whether no job runs, and none is about to be retried. A failed job is retried
// after jobBackoff. If twice that time has passed without a retry, the job is not needed any more.
func (j *uploadJobs) areIdle() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, at := range j.failed {
		if time.Since(at) < 2*jobBackoff {
			return false
		}
	}
	return len(j.running) == 0
}

// beginJob runs do in the background as the job of group g. work names the kind of job in reports
// of errors.
//
// It does nothing if g has a job already. Unless g is group 0, it also does nothing if g's last job
// has just failed, or if too many jobs run. The next round then tries again.
func (j *uploadJobs) beginJob(g flotilla.GroupID, work string, timeout time.Duration, do func(context.Context) error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.running == nil {
		j.running = map[flotilla.GroupID]bool{}
		j.failed = map[flotilla.GroupID]time.Time{}
	}
	mustWait := len(j.running) >= maxJobs || time.Since(j.failed[g]) < jobBackoff
	if j.running[g] || (mustWait && g != wire.MetadataGroup) {
		return
	}

	j.running[g] = true
	maps.DeleteFunc(j.failed, func(_ flotilla.GroupID, at time.Time) bool {
		return time.Since(at) >= jobBackoff
	})
	j.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(j.ctx, timeout)
		defer cancel()
		err := j.guard.Attempt(g, work, func() error { return do(ctx) })
		if j.ctx.Err() == nil {
			j.workErrors.record(work, err)
		}
		j.mu.Lock()
		defer j.mu.Unlock()
		delete(j.running, g)
		delete(j.failed, g)
		if err != nil {
			j.failed[g] = time.Now()
		}
	})
}

// beginBase starts a job that ships the base of a large keyspace. The work counts towards the
// keyspace's share of the processors.
//
// at is the keyspace's current position. If restart is set, the position moves to the base, and
// shipping goes on with the changes after the base. Otherwise shipping goes on from at, so that the
// backup's history has no gap.
func (pk *packer) beginBase(t *target, m *mvcc.Machine, at position, restart bool) {
	timeout := jobTimeout + time.Duration(m.Summary().Size/slowestUpload)*time.Second
	pk.uploadJobs.beginJob(at.Group, workBases, timeout, func(ctx context.Context) error {
		capture, err := m.Capture()
		if err != nil {
			return nil // The replica has left or failed, which is not a failure of the backup.
		}
		defer capture.Close()

		// capture is a fixed state of the keyspace. e is the extent of its base, and after is the
		// keyspace's position once the base is stored.
		e, after := pk.baseOf(capture, at, restart)
		if restart {
			// The changes after the base will be shipped from the Raft log. So keep the log from
			// the base's index on while the upload lasts.
			pk.positions.setPendingBase(at.Group, capture.Index, true)
			defer pk.positions.setPendingBase(at.Group, 0, false)
		}

		err = t.putPiece(ctx, e, func(w *records.ObjectWriter) error {
			return w.Add(e, pk.tiesOfBase(e), func(to io.Writer) error {
				_, err := capture.WriteTo(pk.keyspaces.Tenant(at.Group).Share.Writer(ctx, to))
				return err
			})
		})
		if err != nil {
			return fmt.Errorf("keyspace %s: %w", at.Name, err)
		}
		pk.positions.announce(ctx, t, []position{after})
		return nil
	})
}

// saveOtherGroups starts jobs that save snapshots of the groups that are not keyspaces.
//
// The catalog is saved by the coordinator, which is the node that maintains the whole backup. It
// does so whenever the catalog has changed in more than the placement of replicas. Each other group
// is saved by its leader, once it has changed and its saveInterval has passed.
//
// A node that does not have one of these duties records a nil error for it, which clears an earlier
// failure.
func (s *snapshotSaver) saveOtherGroups(t *target, view *catalog.View) {
	if !s.isCoordinator() {
		s.workErrors.record(workCatalog, nil)
		s.setLastCatalog(nil, 0) // Another coordinator may save another catalog meanwhile.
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
		r, _ := s.host.Replica(g.ID)
		// A group is unverified until its log is known to agree with what the backup has of it.
		if r.Leader != s.host.NodeID() || r.Err != nil || s.forks.isUnverified(g.ID) {
			continue
		}
		leads = true
		at, known, _ := s.positions.position(g.ID)
		// The group was never saved, or an audit of the bucket has not found its snapshot.
		missing := !known || s.audits.of(g.ID).Baseless
		// Entries without a command, as after an election, lose nothing by waiting.
		interval := time.Duration(t.settings.EverySeconds) * time.Second
		if inside.Group(s.host.Group(g.ID)).LastCommand() > at.Index {
			interval = s.saveInterval(g.ID, t.settings)
		}
		_, isHurried := s.hurried.LoadAndDelete(g.ID)
		if missing || (r.Applied > at.Index && (isHurried || at.snapshotOlderThan(interval))) {
			s.uploadJobs.beginJob(g.ID, workSnapshots, snapshotTimeout, func(ctx context.Context) error {
				_, err := s.saveGroup(ctx, t, g.ID)
				return err
			})
		}
	}
	if !leads {
		s.workErrors.record(workSnapshots, nil)
	}
}

// snapshotOlderThan reports whether the group's last snapshot is at least age old. It also reports
// true if the snapshot's time lies in the future, and so cannot be trusted.
//
// BaseAt and Shipped both hold the time of that snapshot. But BaseAt never decreases, so it stays
// in the future after a clock was ahead. Shipped is used then.
func (p position) snapshotOlderThan(age time.Duration) bool {
	last, now := p.BaseAt, time.Now().UnixMilli()
	if isFuture(last, now) {
		last = p.Shipped
	}
	return isFuture(last, now) || now-last >= age.Milliseconds()
}

// saveCatalog starts a job that saves the catalog. It does nothing if this node has saved an
// equivalent catalog, unless an audit of the bucket has found that one missing, or it must be
// replaced by a whole one.
func (s *snapshotSaver) saveCatalog(t *target, view *catalog.View) {
	s.mu.Lock()
	tookOver := s.lastCatalog == nil
	current := !tookOver && s.lastCatalogSeries == t.settings.Series && !catalogsDiffer(s.lastCatalog, view)
	if current {
		s.lastCatalog = view // The next comparison is cheaper against a recent view.
	}

	s.mu.Unlock()
	lost := s.audits.of(wire.MetadataGroup).Baseless
	if _, isWholeDue := s.catalogs.dueIndex(t); current && !lost && !isWholeDue {
		return
	}

	// The audit checks only groups that have a position, which saving gives to group 0.
	_, audited, _ := s.positions.position(wire.MetadataGroup)
	mayBeSaved := tookOver && audited && !lost
	s.uploadJobs.beginJob(wire.MetadataGroup, workCatalog, jobTimeout, func(ctx context.Context) error {
		isSaved := false
		if mayBeSaved {
			newest, found := findCatalog(ctx, t, view)
			isSaved = found && s.catalogs.takeOver(ctx, t, newest)
		}
		if !isSaved {
			if err := s.uploadCatalog(ctx, t, view); err != nil {
				return err
			}
		}
		s.setLastCatalog(view, t.settings.Series)
		return nil
	})
}

// uploadCatalog saves the catalog, which is view or a later one, and then its digest.
func (s *snapshotSaver) uploadCatalog(ctx context.Context, t *target, view *catalog.View) error {
	if !s.leads(wire.MetadataGroup) {
		// If group 0 has no leader, save the newest reachable catalog rather than fail.
		ctx = catalogsync.WithMode(ctx, catalogsync.BestEffort)
	}
	key, err := s.saveGroup(ctx, t, wire.MetadataGroup)
	if err != nil {
		return err
	}

	holdsView := !catalogsDiffer(view, s.host.View())
	if holdsView {
		// Without the digest, the next coordinator merely saves the catalog again.
		s.rewrites.rewrite(ctx, t, workDigest, func(ctx context.Context, t *target) error {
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

// saveGroup uploads a snapshot of a group, and returns its key. That key must be chosen before the
// snapshot is made, but the snapshot's log index is known only afterwards. So the key has the index
// that was applied just before.
func (s *snapshotSaver) saveGroup(ctx context.Context, t *target, id flotilla.GroupID) (key string, err error) {
	// The keys order the catalogs. A node that has just restarted would choose one from its old
	// state, and then store the present state under it. Settings brings its catalog up to date.
	if id == wire.MetadataGroup {
		if _, err := s.host.Admin().Settings(ctx); err != nil {
			return "", fmt.Errorf("group %d: %w", id, err)
		}
	}

	r, _ := s.host.Replica(id)
	now := time.Now().UnixMilli()
	e := records.Extent{Kind: records.KindSnapshot, Group: id, To: r.Applied, First: now, Last: now}
	after := position{Group: id, Shipped: now, BaseAt: now}
	var size int64
	export := func(to io.Writer) error {
		counted := &byteio.CountingWriter{To: to}
		header, err := s.host.Group(id).Export(ctx, counted)
		after.Index, size = header.Index, counted.N
		return err
	}

	if id != wire.MetadataGroup {
		tied := s.tiesOfSnapshot(e)
		key = e.Key(t.timelineID)
		err = t.putPiece(ctx, e, func(w *records.ObjectWriter) error { return w.Add(e, tied, export) })
	} else {
		tied := records.Ties{Parent: s.parentOfCatalog()}
		// A catalog has no revision, so the field carries its deletionMark. Readers find the
		// deletions by that.
		e.Revision = deletionMark(s.host.View())
		e.To = s.catalogIndex(t, r.Applied)
		var file bytes.Buffer
		err = export(&file)
		if err == nil {
			key, err = s.catalogs.put(ctx, t, s.host.View().Level(), e, tied, file.Bytes())
		}
	}
	if err != nil {
		return "", fmt.Errorf("group %d: %w", id, err)
	}
	s.setSavedBytes(id, size)
	s.audits.clearWork(id)
	s.positions.announce(ctx, t, []position{after})
	return key, nil
}

// parentOfCatalog returns the parent hash for the next catalog.
func (s *snapshotSaver) parentOfCatalog() records.ParentHash {
	saved, _, _ := s.positions.position(wire.MetadataGroup)
	return records.ParentHashAfterCatalog(saved.Index)
}

// catalogIndex returns the index for the key of a catalog, given the one that group 0 has applied.
// A recovery compares it with View.Applied, which does not count empty entries. So those are left
// out here too, unless the key would then sort before that of the last saved catalog.
//
// An unchanged catalog that ends a run keeps the index of the diff that it replaces, and sorts
// after that by its time. View.Applied would count the command of each election since.
func (s *snapshotSaver) catalogIndex(t *target, applied wire.Index) wire.Index {
	view, last := s.host.View(), s.lastCatalogOf(t.settings.Series)
	newest, isDue := s.catalogs.dueIndex(t)
	if isDue && last != nil && !catalogsDiffer(last, view) {
		return newest
	}
	saved, _, _ := s.positions.position(wire.MetadataGroup)
	if view.Applied > saved.Index {
		return view.Applied
	}
	return applied
}
