package ship

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/timeline"
)

const (
	// maxHoles bounds how many holes an audit reports for one keyspace. resultsPerMessage is how
	// many results fit into one auditMessage.
	maxHoles          = 32
	resultsPerMessage = 512
	// steadyTicks is how many ticks a replica must have led before an audit trusts its commit
	// index.
	steadyTicks = 10
)

// auditor runs the audits at the coordinator.
type auditor struct {
	*local.Node
	positions *progress.Positions
	gate      *timeline.Gate
	registry  *timeline.Registry
	audits    *audits
	saver     *snapshotSaver
}

// Audit checks that the folder still contains everything that the nodes shipped (DESIGN.md#audits).
// Objects can vanish, for example through a lifecycle rule of the bucket.
//
//  1. It collects the positions. That comes first, so everything that they cover must appear in the
//     listing.
//  2. It lists the folder, and compares each group's history with its position. Damaged and
//     archived objects count as missing.
//  3. It carries over the losses that only the old inventory proves.
//  4. It sends the results to the nodes, and the leaders ship again what is missing.
//  5. It stores a new inventory, and a watermark for each group. A watermark records the index up
//     to which the group was shipped (To), a time at which that was its last command (Until), and
//     when the group was last found complete (Seen).
//
// The listing also reveals mixtures: keyspace names with pieces from two different clusters.
func (a *auditor) Audit(ctx context.Context, t *local.Target) error {
	run := a.beginAudit(ctx, t)
	// The new inventory replaces only the parts that exist before the folder is listed.
	parts, err := contents.ListInventory(ctx, t.Bucket, t.TimelineID)
	if err != nil {
		return err
	}
	run.inventory.Replaces = parts

	reader := t.Reader()
	archives, ctx := newArchiveSearch(ctx, t.Bucket)
	err = reader.EachGroup(ctx, contents.WholeHistory, func(history *contents.History) error {
		return a.auditHistory(ctx, t, run, archives, history)
	})
	// If a new series began meanwhile, the results are obsolete.
	if err != nil || a.positions.SyncSeries() != t.Settings.Series {
		return err
	}
	if err := a.auditAnchors(ctx, t, run); err != nil {
		return err
	}

	if err := a.carryOverLosses(ctx, reader, run); err != nil {
		return err
	}
	archived, err := archives.result(ctx)
	if err != nil {
		return err
	}
	a.audits.setLifecycle(&lifecycleReport{harmfulRules(ctx, t), archived})
	a.publishResults(ctx, t, run)
	return a.storeRecords(ctx, t, run)
}

// beginAudit collects the positions of the groups.
func (a *auditor) beginAudit(ctx context.Context, t *local.Target) *AuditRun {
	run := &AuditRun{
		began:     time.Now().UnixMilli(),
		View:      a.Host.View(),
		shipped:   map[flotilla.GroupID]progress.Position{},
		results:   map[flotilla.GroupID]auditResult{},
		Ends:      map[records.HistoryID]contents.ListedEnd{},
		Stored:    map[flotilla.GroupID]bool{},
		inventory: contents.NewInventory(),
	}
	run.mixtures.Reader = t.Reader()
	run.formerMixtures.Reader = run.mixtures.Reader
	run.latest = a.latestIndexes(ctx)
	a.positions.FetchAllPositions(ctx, t)
	for g := range run.View.Live() {
		// Audit the groups with a position, except the successor of an unfinished restore.
		if at, known, _ := a.positions.Position(g.ID); known && !g.Stage().AwaitsName() {
			run.shipped[g.ID] = at
			// This result stands if the group does not appear in the listing.
			run.results[g.ID] = auditResult{Group: g.ID, Baseless: true, BaseAt: at.BaseAt}
		}
	}
	return run
}

// auditHistory adds one listed history to the new inventory, and compares it with its group's
// position.
func (a *auditor) auditHistory(
	ctx context.Context,
	t *local.Target,
	run *AuditRun,
	archives *archiveSearch,
	history *contents.History,
) error {
	id := history.ID()
	run.inventory.Add(history.Pieces...)
	run.inventory.Trim(id)
	run.Ends[id] = history.End()
	run.Stored[id.Group] = true
	run.searchMixtures(ctx, history)

	if err := archives.removeArchived(ctx, history); err != nil {
		return err
	}
	if at, known := run.shipped[id.Group]; known && at.Name == id.Name {
		history.Pieces = slices.DeleteFunc(history.Pieces, a.audits.isDamaged)
		run.results[id.Group] = compareWithPosition(history, at, t)
	}
	return nil
}

// auditAnchors asks for a whole catalog if an object that the newest one builds on is missing or
// damaged. The listing does not show which objects those are, but the coordinator saved them.
func (a *auditor) auditAnchors(ctx context.Context, t *local.Target, run *AuditRun) error {
	intact, err := a.saver.checkAnchors(ctx, t)
	if result, isAudited := run.results[wire.MetadataGroup]; isAudited && !intact {
		result.Baseless = true
		run.results[wire.MetadataGroup] = result
	}
	return err
}

// carryOverLosses reads the old inventory and watermarks into run. It keeps their proofs
// of lost objects in the new inventory. It must run after the listing, so that the old records no
// longer name what was purged meanwhile.
func (a *auditor) carryOverLosses(ctx context.Context, r *contents.Reader, run *AuditRun) error {
	uploaded, err := r.ReadUploads(ctx)
	if err := cmp.Or(err, uploaded.UnreadMarks); err != nil {
		return err
	}
	if err := run.dropPurged(ctx, r, a.Host.View(), run.inventory, uploaded.Recorded); err != nil {
		return err
	}
	run.marks, run.oldMarkKeys = uploaded.Marks, uploaded.MarkKeys
	run.inventory.Undelivered = uploaded.Recorded.Undelivered
	return run.RememberLost(ctx, r, run.inventory, uploaded.Recorded)
}

// publishResults adds the audit's findings to the watermarks and to this node's status, and sends
// them to all nodes.
func (a *auditor) publishResults(ctx context.Context, t *local.Target, run *AuditRun) {
	mixed := run.mixtures.Result(ctx)
	a.audits.setMixed(mixed)
	// Readers rely on an inventory only if it is marked complete. But a mixture shows only in the
	// whole history, and an inventory omits the older objects. So with a mixture the inventory is
	// not marked, and readers keep listing the folder.
	run.inventory.Complete = len(mixed)+len(run.formerMixtures.Result(ctx)) == 0

	results, incomplete := run.advanceWatermarks(mixed)
	run.updateMarksOfDeleted()
	if a.audits.setIncomplete(incomplete) {
		a.Log.Warn("the bucket has lost objects, which are uploaded again; "+
			"earlier points in time may no longer be restorable", "of", contents.AbbreviateNames(incomplete))
	}
	for some := range slices.Chunk(results, resultsPerMessage) {
		a.audits.broadcastAuditMessage(ctx, auditMessage{Series: t.Settings.Series, Results: some})
	}
}

// storeRecords stores the new inventory and the watermarks, and then deletes the
// objects that they replace. It also restores the objects by which readers find the backup.
func (a *auditor) storeRecords(ctx context.Context, t *local.Target, run *AuditRun) error {
	_, registerErr := a.registry.Register(ctx, t)
	inventoryErr := run.inventory.Store(ctx, t.Bucket, t.TimelineID)
	marks := records.EncodeWatermarks(slices.Collect(maps.Values(run.marks)), t.TimelineID)
	marksKey := records.WatermarksKey(t.TimelineID, a.Host.NodeID(), time.Now())
	marksErr := t.Bucket.Put(ctx, marksKey, bytes.NewReader(marks))
	if err := errors.Join(registerErr, inventoryErr, marksErr); err != nil {
		return err
	}

	// An intent announces an upload that the inventory does not list yet. The new inventory makes
	// most of them needless.
	intents, err := contents.ListIntents(ctx, t.Bucket, t.TimelineID, "")
	return errors.Join(
		err,
		run.inventory.DeleteFulfilled(ctx, t.Bucket, t.TimelineID, intents),
		t.Bucket.Delete(ctx, run.oldMarkKeys),
	)
}

// compareWithPosition returns what is missing from history, given that its group was shipped up to
// the position at.
func compareWithPosition(history *contents.History, at progress.Position, t *local.Target) auditResult {
	result := auditResult{Group: at.Group, BaseAt: at.BaseAt}
	// isLatest reports whether a base or snapshot is at least as new as the last that was shipped,
	// by its time or its index. A group without a name is not a keyspace, and is saved only as
	// snapshots.
	isLatest := func(p contents.Piece) bool { return p.Last >= at.BaseAt || p.To >= at.Index }
	if at.Name == "" {
		result.Baseless = !slices.ContainsFunc(history.OfKind(records.KindSnapshot), isLatest)
		return result
	}

	bases := history.OfKind(records.KindBase)
	// Any base is enough, because the changes after it lead to the newest state. But an encrypted
	// backup needs the latest base, since an older one may be encrypted to another key.
	result.Baseless = len(bases) == 0 || (len(t.Recipients) > 0 && !slices.ContainsFunc(bases, isLatest))
	if len(bases) == 0 {
		return result
	}

	// Walk through the pieces with changes, beginning at the oldest base. end is the extent that
	// reaches furthest so far, and a piece that begins after it leaves a hole. An empty piece at
	// the shipped index is appended, so that changes which are lost at the very end leave a
	// hole too.
	end, newest := bases[0].Extent, bases[len(bases)-1].To
	for _, p := range append(history.OfKind(records.KindChanges), contents.Piece{From: at.Index}) {
		if to := min(p.From, at.Index); to > end.To {
			h := hole{
				From:   end.To,
				To:     to,
				Time:   end.Last,
				Before: end.Revision,
				After:  end.Revision,
				Needed: to > newest,
			}
			if to == at.Index {
				h.After = at.Revision
			}
			result.Holes = append(result.Holes, h)
		}
		if p.To > end.To {
			end = p.Extent
		}
	}
	result.Holes = result.Holes[max(len(result.Holes)-maxHoles, 0):]
	return result
}
