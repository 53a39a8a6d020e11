package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/inside"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

const (
	// retentionInterval is how often the retention is applied, which lists the whole bucket. It is
	// shortened to a quarter of the retention period if that is less.
	retentionInterval = 6 * time.Hour
	// Packs are sorted in batches, and each batch is downloaded into a temporary file, the spool.
	// The spool is limited to maxSpoolBytes, to an eighth of the free disk space, and to
	// maxSpoolSections sections. A section is one keyspace's part of a pack.
	maxSpoolBytes    = 4 << 30
	maxSpoolSections = 1 << 19
	// maxPacksSortedSingly is how many packs sortOrFreeSpace sorts one at a time, at most. Each
	// such pack costs a request for every keyspace in it.
	maxPacksSortedSingly = 64
	// maxUndelivered is how many packs a batch may skip because they cannot be downloaded. With
	// more failures, the bucket is assumed to be down.
	maxUndelivered = 8
	// putsAtOnce is the number of uploads that a batch runs concurrently.
	putsAtOnce = 4
	// A task that has failed is repeated after minRetryDelay, and the delay doubles with each
	// failure. While the bucket throttles requests, the delay grows only to maxThrottledDelay. That
	// limit is low because the operator's warning about the task ends only with a successful run.
	// The frequent retries cost little, since a throttled run gives up at its first request.
	minRetryDelay     = 3 * shipInterval
	maxThrottledDelay = time.Minute
)

// periodicTask is the schedule of work that is repeated at an interval, but only if something has
// changed. The caller keeps a counter of changes, and passes its value to due and finish.
type periodicTask struct {
	last time.Time
	// changeCount is the value that the counter had at the last run. done says that the last run
	// has succeeded.
	changeCount uint64
	done        bool
	// retryDelay is 0 unless the last run has failed.
	retryDelay time.Duration
}

// due reports whether the task should run now. The interval must have passed, or retryDelay if that
// is set and shorter. And unless a run is still owed (done is false), something must have changed.
func (c *periodicTask) due(interval time.Duration, changeCount uint64) bool {
	if c.retryDelay != 0 {
		interval = min(interval, c.retryDelay)
	}
	return time.Since(c.last) >= interval && (!c.done || changeCount != c.changeCount)
}

// finish records the outcome of a run that has seen changeCount changes.
func (c *periodicTask) finish(changeCount uint64, err error) {
	delay := min(max(2*c.retryDelay, minRetryDelay), retentionInterval)
	if err == nil {
		delay = 0
	} else if errors.Is(err, storage.ErrThrottled) {
		delay = min(delay, maxThrottledDelay)
	}
	*c = periodicTask{last: time.Now(), changeCount: changeCount, done: err == nil, retryDelay: delay}
}

// maintenance schedules the work that concerns the whole folder.
type maintenance struct {
	*Node
	positions  *Positions
	forks      *forkDetector
	gate       *Gate
	gone       *goneNodes
	leftBehind *leftBehind
	reconciler *Reconciler
	audits     *audits
	auditor    *auditor
	retention  *retention
	rewrites   *rewrites
	saver      *snapshotSaver
	sorter     *sorter
}

// runMaintenance keeps the backup in order while this node is the coordinator, the one node that
// maintains the cluster's whole folder in the bucket. It has three tasks:
//   - Sorting. Every few seconds, each node ships (uploads) a pack: one object with new sections of
//     all the keyspaces that it leads. A section is a base (a keyspace's whole state) or a run of
//     changes. Its extent says which group and which log indexes it covers. Sorting copies the
//     sections into a folder for each keyspace, and deletes the packs.
//   - The retention deletes the objects that are not needed to restore any moment in the
//     retention period.
//   - The audit compares the folder with what the nodes have shipped.
//
// Each task works on a target, which is the backup's settings together with the opened bucket. A
// task is repeated at an interval, but only if something was shipped since its last run. A new
// coordinator runs each task once in any case, because it does not know what its predecessor has
// left undone.
func (mt *maintenance) runMaintenance() {
	var schedule maintenanceSchedule
	started, overdueChecked := time.Now(), time.Now()
	sealChecked := false
	for syncutil.Sleep(mt.ctx, shipInterval) == nil {
		// Read the wall clock, which dates the uploads, so that the retention learns of its steps.
		inside.Admin(mt.host).Clock().Now()
		view := mt.host.View()
		// Any node sorts in place of a coordinator that has failed to do so for too long.
		if time.Since(overdueChecked) >= sortInterval {
			overdueChecked = time.Now()
			mt.sortIfOverdue(view.Backup())
		}
		if !sealChecked && time.Since(started) >= sealCheckDelay {
			sealChecked = true
			mt.auditor.checkSealAfterStart(view)
		}
		settings := view.Backup()
		mt.rewrites.retryRewrites(settings)
		if !mt.isCoordinator() || settings.IsZero() || !settings.Equal(schedule.settings) {
			// This node is not the coordinator, there is no backup, or the settings have changed.
			schedule.restart(settings)
			mt.forgetMaintenanceResults()
			continue
		}

		// Wait until the folder is known to hold this cluster's own history. It might hold a fork,
		// which is a history that has diverged from this cluster's.
		if !mt.forks.ownsFolder() {
			continue
		}
		// After a recovery from a lost quorum, the backup may have continued in a new folder. Keep
		// track of the data that is left behind in the earlier one. Also, before any task changes
		// the present folder, reconcile it: check that it agrees with the recovered catalog.
		mt.leftBehind.watchLeftBehind(view, mt.audits.wanted.Load())
		if !mt.reconciler.isReconciled(view) {
			mt.gate.runWork(workAuditing, schedule.settings, func(ctx context.Context, t *target) error {
				return mt.reconciler.reconcile(ctx, t, view)
			})
			continue
		}

		mt.watchGone(view)
		if mt.forks.ownsFolder() {
			mt.runDueTasks(&schedule)
		}
	}
}

// maintenanceSchedule says when the tasks of runMaintenance are due.
type maintenanceSchedule struct {
	// settings are the backup's settings for which the schedule was made.
	settings           catalog.Backup
	sorting, retention periodicTask
	audits             auditSchedule
	// expiry is the time at which an object becomes too old, so that the retention must run even if
	// nothing is shipped. It is zero if there is no such time.
	expiry time.Time
}

// restart begins the schedule anew. The tasks are backdated so that their first run is due in a
// sixth of sortInterval, which is five minutes. If they waited a whole interval, frequent changes
// of the coordinator could postpone them forever.
func (m *maintenanceSchedule) restart(settings catalog.Backup) {
	const firstRunAfter = sortInterval / 6
	m.settings = settings
	m.sorting = periodicTask{last: time.Now().Add(firstRunAfter - sortInterval)}
	m.retention = periodicTask{last: time.Now().Add(firstRunAfter - retentionInterval)}
	m.audits = auditSchedule{periodicTask: m.retention}
}

// forgetMaintenanceResults forgets the errors and findings of earlier runs of the tasks.
func (mt *maintenance) forgetMaintenanceResults() {
	mt.workErrors.record(workMaintenance, nil)
	mt.workErrors.record(workAuditing, nil)
	mt.workErrors.record(workLeftBehind, nil)
	mt.workErrors.record(workGoneNodes, nil)
	mt.audits.setIncomplete(nil)
	mt.audits.setMixed(nil)
	mt.audits.lifecycle.Store(nil)
	mt.leftBehind.forget()
}

// runDueTasks runs the sorting, the retention and the audit in that order, each only if it is due.
func (mt *maintenance) runDueTasks(m *maintenanceSchedule) {
	quarter := time.Duration(m.settings.KeepSeconds) * time.Second / 4
	shipments := mt.positions.shipments.Load()
	if m.sorting.due(min(sortInterval, quarter), shipments) {
		sort := mt.sorter.sortPacks
		// A first attempt just sorts. Only a retry also tries to free space, in case a lack of
		// space has caused the failure.
		if m.sorting.retryDelay != 0 {
			sort = mt.sorter.sortOrFreeSpace
		}
		m.sorting.finish(shipments, mt.runMaintenanceWork(m.settings, sort))
	}
	if !m.expiry.IsZero() && time.Now().After(m.expiry) {
		m.retention.done = false
	}

	// The deletion of a keyspace makes the retention due too: it changes the catalog, and saving
	// the catalog counts as a shipment.
	interval := min(retentionInterval, quarter)
	if m.sorting.done && mt.retention.mayApplyRetention() && m.retention.due(interval, shipments) {
		err := mt.runMaintenanceWork(m.settings, func(ctx context.Context, t *target) (err error) {
			m.expiry, err = mt.retention.retain(ctx, t)
			return err
		})
		m.retention.finish(shipments, err)
	}
	mt.auditor.auditIfDue(&m.audits, m.settings, interval)
}

// runMaintenanceWork is runWork for sorting and the retention.
func (mt *maintenance) runMaintenanceWork(settings catalog.Backup, do func(context.Context, *target) error) error {
	return mt.gate.runWork(workMaintenance, settings, do)
}

// runWork opens the bucket and calls do. The context of do ends if the backup's settings change.
// Its error, or a panic, is recorded under the name work for the node's status, unless the node is
// closing or the settings have changed meanwhile.
func (g *Gate) runWork(work string, settings catalog.Backup, do func(context.Context, *target) error) error {
	t, err := g.openChecked(settings)
	if err == nil {
		defer t.close()
		ctx, cancel := g.whileFollowed(g.ctx, settings)
		defer cancel()
		err = g.guard.Do(guard.NoGroup, work, func() error { return do(ctx, t) })
	}
	if g.ctx.Err() == nil && g.host.View().Backup().Equal(settings) {
		g.workErrors.record(work, err)
	}
	return err
}

// sorter moves the sections of packs into the folders of their keyspaces.
type sorter struct {
	*Node
	gone      *goneNodes
	audits    *audits
	retention *retention
	rewrites  *rewrites
}

// sortOrFreeSpace is sortPacks for a bucket or a disk that may be full. Sorting needs space on
// both, and the retention needs none. So after a failure it runs the retention first, and then
// sorts the oldest packs one at a time, which needs the least space. That takes many more
// requests, so it is no remedy for throttling.
func (s *sorter) sortOrFreeSpace(ctx context.Context, t *target) error {
	err := s.sortPacks(ctx, t)
	if err == nil || errors.Is(err, storage.ErrThrottled) || errors.Is(err, errGoneNodeWrites) {
		return err
	}
	var retentionErr error
	if s.retention.mayApplyRetention() {
		_, retentionErr = s.retention.retain(ctx, t)
	}
	now, _ := s.retention.readClocks(ctx, t)
	packs, err := s.listPacksToSort(ctx, t)
	for i := 0; i < maxPacksSortedSingly && len(packs) > 0 && err == nil; i++ {
		// A batch with the limit 0 takes only one pack.
		packs, err = (&batch{now: now.slowest, log: s.log.Warn, reportDamage: s.audits.reportDamage}).sort(ctx, t, s.dir, packs)
	}
	if err == nil {
		err = s.sortPacks(ctx, t)
	}
	return cmp.Or(err, retentionErr)
}

// sortPacks moves the sections of all packs into the folders of their keyspaces. A pack is deleted
// only when all its sections are in their folders. So a crash, or a second node that sorts too,
// leaves duplicate sections at worst.
func (s *sorter) sortPacks(ctx context.Context, t *target) error {
	packs, err := s.listPacksToSort(ctx, t)
	for len(packs) > 0 && err == nil {
		now, _ := s.retention.readClocks(ctx, t) // The retention reports clocks that differ.
		free, _ := fileutil.FreeSpace(s.dir)
		b := &batch{limit: min(maxSpoolBytes, free/8), now: now.slowest, log: s.log.Warn, reportDamage: s.audits.reportDamage}
		packs, err = b.sort(ctx, t, s.dir, packs)
	}
	if err != nil {
		return err
	}

	// Each batch has added a part to the inventory, the stored list of the folder's objects. Merge
	// those parts into one. A failure does little harm: the inventory only takes longer to read,
	// and the next audit replaces it.
	sealed, err := t.mergeInventory(ctx)
	if err == nil || errors.Is(err, errInventoryUnusable) {
		s.audits.noteSeal(sealed)
	}
	if err != nil && ctx.Err() == nil {
		s.log.Warn("the inventory of the backup cannot be merged", "error", err)
	}
	// Nor does it harm if the floor stays where it is. Readers then pass more deleted packs.
	s.rewrites.rewrite(ctx, t, workSortedUpTo, func(ctx context.Context, t *target) error {
		return t.raiseSortedUpTo(ctx, s.host.View())
	})
	return nil
}

// listPacksToSort returns all packs, unless one is from a node that had been given up.
func (s *sorter) listPacksToSort(ctx context.Context, t *target) ([]bucket.Object, error) {
	packs, err := listPacks(ctx, retryingBucket{t.bucket}, t.timelineID)
	if err != nil {
		return nil, err
	}
	return packs, s.gone.checkPacksOfGone(ctx, t, packs)
}

// listPacks returns all packs of a timeline.
func listPacks(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) ([]bucket.Object, error) {
	return listPacksFrom(ctx, b, timeline, 0)
}

// listPacksFrom returns the packs whose keys have the time from, in Unix milliseconds, or a later
// one.
func listPacksFrom(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	from int64,
) (packs []bucket.Object, _ error) {
	after := ""
	if from > 0 {
		after = records.PacksFrom(timeline, from)
	}
	for o, err := range b.List(storage.PastDeleted(ctx, after), records.PacksFolder(timeline)) {
		if err != nil {
			return nil, fmt.Errorf("list the packs: %w", err)
		}
		if createdAt, ours := records.PackTime(o.Key); ours && createdAt >= from {
			packs = append(packs, o)
		}
	}
	return packs, nil
}

// batch is a set of packs that are sorted together. They are downloaded into the temporary file
// spool, and the offsets of their sections refer to that file. size is the bytes of the packs in
// the spool, and limit is the most that size may be. count is the number of their sections.
// toDelete has the keys of the packs to delete at the end. now is the time by which a damaged pack
// expires.
type batch struct {
	now          time.Time
	limit        int64
	log          func(string, ...any)
	reportDamage func(pieceID)
	spool        *os.File
	size         int64
	count        int
	sections     map[flotilla.GroupID][]records.LocatedSection
	toDelete     []string
	// damaged are the sections that fail their checksums. Each is uploaded as an object of its own,
	// so that it cannot replace an intact copy, and a restore can report which data is damaged.
	damaged []records.LocatedSection

	// stored are the objects that the batch has made. mu guards it.
	mu     sync.Mutex
	stored []piece
}

// sort sorts as many of the packs as fit into the batch, and returns the rest. It downloads them,
// uploads their sections to the folders of the keyspaces, adds the new objects to the inventory
// (the stored list that saves readers a listing), and only then deletes the packs.
func (b *batch) sort(
	ctx context.Context,
	t *target,
	dir string,
	packs []bucket.Object,
) (rest []bucket.Object, err error) {
	b.spool, err = os.CreateTemp(dir, "backup-spool-")
	if err != nil {
		return nil, err
	}
	defer b.spool.Close()
	if err := os.Remove(b.spool.Name()); err != nil {
		return nil, err
	}

	rest, err = b.download(ctx, t, packs)
	if err != nil {
		return nil, err
	}
	if err := b.upload(ctx, t); err != nil {
		return nil, err
	}
	if len(b.stored) > 0 {
		added := newInventory()
		added.add(b.stored...)
		if err := added.store(ctx, t.bucket, t.timelineID); err != nil {
			return nil, err
		}
	}
	return rest, t.bucket.Delete(ctx, b.toDelete)
}

// download adds packs to the batch until it is full, and returns the rest. It skips up to
// maxUndelivered packs that the bucket does not deliver, but fails if no other pack was taken.
func (b *batch) download(ctx context.Context, t *target, packs []bucket.Object) (rest []bucket.Object, _ error) {
	b.sections = map[flotilla.GroupID][]records.LocatedSection{}
	var readErrs []error
	for ; len(packs) > 0 && b.hasRoomFor(packs[0]); packs = packs[1:] {
		err := b.addPack(ctx, t, packs[0])
		onlyThisPack := errors.Is(err, errUndelivered) && !errors.Is(err, storage.ErrThrottled)
		if onlyThisPack && len(readErrs) < maxUndelivered {
			b.log("a pack of the backup cannot be read", "object", packs[0].Key, "error", err)
			readErrs = append(readErrs, fmt.Errorf("%s: %w", packs[0].Key, err))
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", packs[0].Key, err)
		}
	}
	if len(b.toDelete) == 0 && len(readErrs) > 0 {
		return nil, readErrs[0]
	}
	return packs, nil
}

// upload stores the batch's sections in the folders of their keyspaces.
func (b *batch) upload(ctx context.Context, t *target) error {
	putting, putCtx := errgroup.WithContext(ctx)
	putting.SetLimit(putsAtOnce)
	for sections := range maps.Values(b.sections) {
		for _, run := range runsOf(sections) {
			putting.Go(func() error {
				return guard.Catch(func() error { return b.put(putCtx, t, run) })
			})
		}
	}

	for _, s := range b.damaged {
		putting.Go(func() error {
			return guard.Catch(func() error { return b.put(putCtx, t, []records.LocatedSection{s}) })
		})
	}
	return putting.Wait()
}

// hasRoomFor reports whether a pack fits into the batch. The first pack always fits.
func (b *batch) hasRoomFor(o bucket.Object) bool {
	return b.size == 0 || (b.size+o.Size <= b.limit && b.count < maxSpoolSections)
}

// addPack downloads a pack into the batch. A pack that cannot be decoded is skipped. It stays in
// the bucket for the retention period, so that a restore can report it as damaged.
func (b *batch) addPack(ctx context.Context, t *target, o bucket.Object) error {
	sections, bad, err := b.downloadPack(ctx, t, o)
	if len(bad) > 0 || errors.Is(err, ErrDamaged) { // The damage may have happened in transit.
		sections, bad, err = b.downloadPack(ctx, t, o)
	}
	if errors.Is(err, bucket.ErrMissing) { // An earlier coordinator has just sorted the pack.
		return nil
	}

	for _, s := range bad {
		b.reportDamage(pieceID{o.Key, s.Offset})
	}
	createdAt, _ := records.PackTime(o.Key)
	pastRetention := b.now.Sub(time.UnixMilli(createdAt)) > t.keep()
	// A pack with a bad section counts as unreadable during the retention period. After that it is
	// sorted and not just deleted, because its intact sections may be bases that are still needed.
	if len(bad) > 0 && !pastRetention {
		err = fmt.Errorf("%w: a section fails its checksum", ErrDamaged)
	}
	if errors.Is(err, ErrDamaged) || errors.Is(err, ErrForeign) || errors.Is(err, storage.ErrArchived) {
		b.log("a pack of the backup cannot be read", "object", o.Key, "error", err)
		// An archived pack is intact, and may have a base that is still needed. It stays until the
		// operator has restored it in the bucket.
		if pastRetention && !errors.Is(err, storage.ErrArchived) {
			b.toDelete = append(b.toDelete, o.Key)
		}
		return nil
	} else if err != nil {
		return err
	}

	for _, s := range sections {
		if slices.ContainsFunc(bad, func(x records.LocatedSection) bool { return x.Offset == s.Offset }) {
			// An object's key contains the time Last. Change that time, so that this object's key
			// differs from that of an intact copy and cannot overwrite it.
			s.Extent.Last++
			s.Offset += b.size
			b.damaged = append(b.damaged, s)
			continue
		}
		s.Offset += b.size
		b.sections[s.Extent.Group] = append(b.sections[s.Extent.Group], s)
	}

	b.size = b.size + o.Size
	b.count = b.count + len(sections)
	b.toDelete = append(b.toDelete, o.Key)
	return nil
}

// downloadPack downloads a pack to the end of the spool. It returns all sections of the pack, and
// in bad those that have a wrong checksum.
func (b *batch) downloadPack(
	ctx context.Context,
	t *target,
	o bucket.Object,
) (sections, bad []records.LocatedSection, err error) {
	if err := copyObject(ctx, io.NewOffsetWriter(b.spool, b.size), retryingBucket{t.bucket}, o); err != nil {
		return nil, nil, err
	}
	sections, err = records.ReadIndex(t.timelineID, o.Size, func(offset, length int64) ([]byte, error) {
		content := make([]byte, length)
		_, err := b.spool.ReadAt(content, b.size+offset)
		return content, err
	})
	if err == nil {
		bad, err = badSectionsIn(io.NewSectionReader(b.spool, b.size, o.Size), sections)
	}
	return sections, bad, err
}

// runsOf divides the sections of one group into runs, each of which becomes one object. A base is a
// run of its own, and consecutive changes share a run unless their times go backwards. Changes that
// earlier sections cover are dropped, unless they are from another time. Those may be of a second
// writer. So both they and the section that covers them stand alone, and a reader sees their times
// as it did in the packs (checkOverlaps).
func runsOf(sections []records.LocatedSection) (runs [][]records.LocatedSection) {
	slices.SortFunc(sections, func(a, b records.LocatedSection) int {
		return compareExtents(a.Extent, b.Extent)
	})
	var suspects [][]records.LocatedSection
	contested := map[records.Extent]bool{}
	for _, s := range sections {
		var last records.Extent
		if n := len(runs); n > 0 {
			last = runs[n-1][len(runs[n-1])-1].Extent
		}
		switch e := s.Extent; {
		case e.Kind != records.KindChanges || last.Kind != records.KindChanges ||
			e.Name != last.Name || e.From > last.To:
			// Begin a new run, unless both sections are changes under the same name and there is no
			// gap between them.
			runs = append(runs, []records.LocatedSection{s})
		case e.To > last.To:
			// s continues the run.
			runs[len(runs)-1] = append(runs[len(runs)-1], s)
		case e == last || contested[e]:
			// s would be stored under the key of another section.
		case timesAreApart(e, last):
			suspects = append(suspects, []records.LocatedSection{s})
			contested[e], contested[last] = true, true
		}
	}

	var split [][]records.LocatedSection
	for _, run := range runs {
		split = append(split, splitRun(run, contested)...)
	}
	return append(split, suspects...)
}

// splitRun divides a run so that each contested section stands alone, and each at which the times
// go backwards. A restore knows only the first and last time of an object that it does not read, so
// a fall within an object would hide a wrong clock from it.
//
// To begin a new object with that section would not be enough. The fall may lie within the section.
// And if another sorting has stored the same changes undivided, a timeline skips an object that
// ends where that one does.
func splitRun(run []records.LocatedSection, contested map[records.Extent]bool) (runs [][]records.LocatedSection) {
	var times timeOrder
	previousIsAlone := false
	for i, s := range run {
		isAlone := times.fallsWith(s.Extent) || contested[s.Extent]
		if i == 0 || isAlone || previousIsAlone {
			runs = append(runs, nil)
		}
		runs[len(runs)-1] = append(runs[len(runs)-1], s)
		previousIsAlone = isAlone
	}
	return runs
}

// compareExtents orders extents by name and kind, and then by position in the log. Of two extents
// that begin at the same index, the shorter comes first. It was shipped earlier, so its times are
// closer to when its commands were made.
func compareExtents(a, b records.Extent) int {
	return cmp.Or(
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.Kind, b.Kind),
		cmp.Compare(startOf(a.Kind, a.From), startOf(b.Kind, b.From)),
		cmp.Compare(a.To, b.To),
		cmp.Compare(a.Last, b.Last),
		cmp.Compare(a.First, b.First),
	)
}

// startOf returns the From of an extent as far as it counts for the order. That of a snapshot only
// says how it is stored.
func startOf(kind records.Kind, from wire.Index) wire.Index {
	if kind == records.KindSnapshot {
		return 0
	}
	return from
}

// extentOf returns the extent of an object with these sections. The list must not be empty.
func extentOf(sections []records.LocatedSection) records.Extent {
	e := sections[0].Extent
	last := sections[len(sections)-1].Extent
	e.To = last.To
	e.Revision = last.Revision
	e.Last = last.Last
	return e
}

// put copies the sections of run from the spool into one new object in their keyspace's folder. It
// verifies the upload, because the packs are deleted afterwards.
func (b *batch) put(ctx context.Context, t *target, run []records.LocatedSection) error {
	e := run[0].Extent
	if (e.Kind != records.KindBase && e.Kind != records.KindChanges) || catalog.CheckKeyspaceName(e.Name) != nil {
		// Check the name, because it becomes part of a path.
		return fmt.Errorf("a pack has a section of kind %d for %.64q", e.Kind, e.Name)
	}

	key := extentOf(run).Key(t.timelineID)
	var written byteio.CountingWriter
	verifying := verifyingBucket{retryingBucket{t.bucket}}
	err := putObject(ctx, verifying, key, t.writer(), func(w *records.ObjectWriter) error {
		// Insert the counter between w and its output, to learn the object's size.
		written.To, w.Out = w.Out, &written
		for _, s := range run {
			if err := w.AddEncoded(s.Section, io.NewSectionReader(b.spool, s.Offset, s.Length)); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	b.stored = append(b.stored, piece{Extent: extentOf(run), object: bucket.Object{Key: key, Size: written.N}})
	return nil
}
