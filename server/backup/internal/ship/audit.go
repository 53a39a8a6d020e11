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
	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/timeline"
)

const (
	// maxHoles bounds how many holes (runs of missing commands) an audit reports for one keyspace.
	// resultsPerMessage is how many results fit into one auditMessage.
	maxHoles          = 32
	resultsPerMessage = 512
	// steadyTicks is how many ticks a leader must have led before an audit takes its commit index
	// for that of the group.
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

// Audit checks that the backup's folder still has everything that the nodes have shipped. Objects
// can vanish, for example through a lifecycle rule of the bucket. The coordinator, which is the
// node that maintains the whole folder, runs the audit (DESIGN.md#audits):
//  1. It collects the positions. A position says up to which log index a group was shipped. They
//     are collected before the listing, so everything that they cover must appear in the listing.
//  2. It lists the folder, and compares each group's history with its position. A history is the
//     group's stored pieces, each with an extent that says which indexes it covers. Objects that
//     are damaged, or that the bucket has moved to archival storage, count as missing.
//  3. It sends the results to the nodes, and the leaders ship again what is missing.
//  4. It stores a watermark for each group. That records the index up to which the group was
//     shipped (To), a time by which it had no later command (Until), and when it was last found
//     complete (Seen).
//
// The listing serves two more purposes. It yields a new inventory, which is a stored list of
// objects that saves readers a listing of their own. And it reveals mixtures, which are keyspace
// names with pieces from two different clusters.
func (a *auditor) Audit(ctx context.Context, t *local.Target) error {
	run := a.beginAudit(ctx, t)
	reader := t.Reader()
	nextInventory := contents.NewInventory()
	// The new inventory replaces only the inventory objects that exist before the folder is listed.
	parts, err := contents.ListInventory(ctx, t.Bucket, t.TimelineID)
	if err != nil {
		return err
	}
	nextInventory.Replaces = parts

	archives, ctx := newArchiveSearch(ctx, t.Bucket)
	run.mixtures.Reader = t.Reader()
	run.formerMixtures.Reader = run.mixtures.Reader
	err = reader.EachGroup(ctx, contents.WholeHistory, func(history *contents.History) error {
		nextInventory.Add(history.Pieces...)
		nextInventory.Trim(history.ID())
		e := history.Pieces[0].Extent
		run.Ends[history.ID()] = history.End()
		run.searchMixtures(ctx, history)
		if err := archives.removeArchived(ctx, history); err != nil {
			return err
		}
		a.auditHistory(run, t, e, history)
		return nil
	})
	// If the backup has begun a new series meanwhile, the results are obsolete.
	if err != nil || a.positions.SyncSeries() != t.Settings.Series {
		return err
	}

	if err := run.auditAnchors(ctx, t, &a.saver.catalogs); err != nil {
		return err
	}

	// Read the old records only now, so that they lack what was purged during the listing.
	uploaded, err := reader.ReadUploads(ctx)
	if err := cmp.Or(err, uploaded.UnreadMarks); err != nil {
		return err
	}
	if err := run.dropPurged(ctx, reader, a.Host.View(), nextInventory, uploaded.Recorded); err != nil {
		return err
	}
	if err := run.RememberLost(ctx, reader, nextInventory, uploaded.Recorded); err != nil {
		return err
	}
	nextInventory.Undelivered = uploaded.Recorded.Undelivered
	watermarks := uploaded.Marks

	archived, err := archives.result(ctx)
	if err != nil {
		return err
	}
	// For the node's status, keep the bucket's rules that harm the backup, and what they have
	// archived.
	a.audits.Lifecycle.Store(&lifecycleReport{harmfulRules(ctx, t), archived})

	mixed := run.mixtures.Result(ctx)
	a.audits.setMixed(mixed)
	// Readers rely on an inventory only if it is marked complete. They must still notice a mixture,
	// but that shows only in the whole history, and an inventory omits the older objects. So with a
	// mixture the inventory is not marked, and readers go on listing the folder.
	nextInventory.Complete = len(mixed)+len(run.formerMixtures.Result(ctx)) == 0

	results, incomplete := run.advanceWatermarks(watermarks, mixed)
	// A deleted keyspace is not judged, but its last changes may be in a pack, of which only a
	// watermark can tell.
	for id, end := range run.Ends {
		if id.Name != "" && end.To > 0 && contents.IsDeleted(run.View, id.Group) {
			watermarks.Add(records.Watermark{Group: id.Group, To: end.To})
		}
	}
	if a.audits.setIncomplete(incomplete) {
		a.Log.Warn("the bucket has lost objects, which are uploaded again; earlier points in time may no longer be restorable",
			"of", contents.AbbreviateNames(incomplete))
	}
	for some := range slices.Chunk(results, resultsPerMessage) {
		a.audits.broadcastAuditMessage(ctx, auditMessage{Series: t.Settings.Series, Results: some})
	}

	// Store the new inventory and the watermarks, except those of deleted groups that were purged
	// or have expired. register restores the objects by which readers find the backup, if they are
	// missing.
	maps.DeleteFunc(watermarks, func(g flotilla.GroupID, _ records.Watermark) bool {
		return !run.Stored[g] && contents.IsDeleted(run.View, g)
	})
	_, err = a.registry.Register(ctx, t)
	err = errors.Join(err, nextInventory.Store(ctx, t.Bucket, t.TimelineID), a.putWatermarks(ctx, t, watermarks))
	if err != nil {
		return err
	}
	// An intent is a small object that announces an upload which the inventory does not list yet.
	// Delete the intents that the new inventory covers, and the objects that held the previous
	// watermarks.
	intents, err := contents.ListIntents(ctx, t.Bucket, t.TimelineID, "")
	return errors.Join(err, nextInventory.DeleteFulfilled(ctx, t.Bucket, t.TimelineID, intents), t.Bucket.Delete(ctx, uploaded.MarkKeys))
}

// AuditRun is the state of one audit.
type AuditRun struct {
	// began is when the audit began, in Unix milliseconds, and view is the catalog at that time.
	began int64
	View  *catalog.View
	// latest has the index of each keyspace's last command, where that is known.
	latest map[flotilla.GroupID]flotilla.Index
	// shipped and results have the position and the result of each group that is audited.
	shipped map[flotilla.GroupID]progress.Position
	results map[flotilla.GroupID]auditResult
	// Ends has the end of each history in the listing.
	Ends map[records.HistoryID]contents.ListedEnd
	// Stored has the groups that appear in the listing, or that the bucket has lost.
	Stored map[flotilla.GroupID]bool
	// mixtures examines the names of keyspaces that exist in the cluster, and formerMixtures the
	// other names.
	mixtures, formerMixtures contents.MixtureSearch
}

// beginAudit collects the positions of the groups.
func (a *auditor) beginAudit(ctx context.Context, t *local.Target) *AuditRun {
	run := &AuditRun{
		began:   time.Now().UnixMilli(),
		View:    a.Host.View(),
		shipped: map[flotilla.GroupID]progress.Position{},
		results: map[flotilla.GroupID]auditResult{},
		Ends:    map[records.HistoryID]contents.ListedEnd{},
		Stored:  map[flotilla.GroupID]bool{},
	}
	run.latest = a.latestIndexes(ctx)
	a.positions.FetchAllPositions(ctx, t)
	for g := range run.View.Live() {
		// Audit the groups that have a position. Skip a successor that has yet to get its name.
		if at, known, _ := a.positions.Position(g.ID); known && !g.Stage().AwaitsName() {
			run.shipped[g.ID] = at
			// This result stands if the listing has nothing of the group.
			run.results[g.ID] = auditResult{Group: g.ID, Baseless: true, BaseAt: at.BaseAt}
		}
	}
	return run
}

// searchMixtures passes the history of a keyspace to the search that examines its name.
func (run *AuditRun) searchMixtures(ctx context.Context, history *contents.History) {
	name := history.Pieces[0].Name
	if _, exists := run.View.Keyspace(name); exists {
		run.mixtures.Add(ctx, history)
	} else if name != "" {
		run.formerMixtures.Add(ctx, history)
	}
}

// auditHistory compares a history with its group's position. e is the extent of any piece that the
// listing has found of it. history itself may have no piece left, if all of them are archived.
func (a *auditor) auditHistory(run *AuditRun, t *local.Target, e records.Extent, history *contents.History) {
	if at, known := run.shipped[e.Group]; known && at.Name == e.Name {
		history.Pieces = slices.DeleteFunc(history.Pieces, a.audits.isDamaged)
		run.results[e.Group] = compareWithPosition(history, at, t)
	}
	run.Stored[e.Group] = true
}

// auditAnchors asks for a whole catalog if an object that the newest one builds on is missing or
// damaged. The listing does not show which those are, but the coordinator has saved them.
func (run *AuditRun) auditAnchors(ctx context.Context, t *local.Target, catalogs *CatalogWriter) error {
	intact, err := catalogs.checkAnchors(ctx, t)
	if result, isAudited := run.results[wire.MetadataGroup]; isAudited && !intact {
		result.Baseless = true
		run.results[wire.MetadataGroup] = result
	}
	return err
}

// advanceWatermarks adds the audit's findings to marks. It returns the results to send to the
// nodes, and the sorted names of the groups that are incomplete. A keyspace whose name is in mixed
// is not seen whole, because a restore refuses it although it lacks nothing.
func (run *AuditRun) advanceWatermarks(marks contents.Watermarks, mixed []string) (results []auditResult, incomplete []string) {
	for g, result := range run.results {
		mark := records.Watermark{Group: g, To: run.shipped[g].Index}
		// The group's last command is shipped, so it had no later one when the audit began.
		// That says nothing of a name which it has lost.
		if index, known := run.latest[g]; known && index <= mark.To && !run.View.StageOf(g).HasLostName() {
			mark.Until = run.began
		}
		name := run.shipped[g].Name
		if !result.isComplete() {
			incomplete = append(incomplete, contents.SubjectOf(records.Extent{Group: g, Name: name}))
		} else if !slices.Contains(mixed, name) {
			mark.Seen = run.began
		}
		marks.Add(mark)
		result.Seen = marks[g].Seen
		results = append(results, result)
	}
	slices.Sort(incomplete)
	return results, incomplete
}

// compareWithPosition returns what the history lacks, given that its group was shipped up to the
// position at.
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
	// backup, which has recipients, needs the latest base, since an older base may be encrypted to
	// another key.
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

// RememberLost adds to next, the inventory that an audit has made from its listing, the objects of
// recorded that lie beyond the end of that listing. The new inventory would otherwise erase the
// only proof of their loss. The proof ends when a later upload replaces the objects, or they
// expire.
func (run *AuditRun) RememberLost(ctx context.Context, r *contents.Reader, next, recorded *contents.Inventory) error {
	expiry := r.NewExpiryCheck(run.View)
	for id := range recorded.Entries {
		end, isListed := run.Ends[id]
		history := &contents.History{Pieces: recorded.Pieces(r.TimelineID, id)}
		if end.IsZero() {
			if expired, err := expiry.HasExpired(ctx, history); err != nil {
				return err
			} else if expired {
				continue
			}
		}
		// The retention marks only what it finds, and without a marker the proof would never
		// expire.
		if !isListed && contents.IsDeleted(run.View, id.Group) && len(history.OfKind(records.KindEnded)) == 0 {
			ended := records.Extent{
				Kind:  records.KindEnded,
				Group: id.Group,
				Name:  id.Name,
				First: run.began,
				Last:  run.began,
			}
			history.Pieces = append(history.Pieces, contents.Piece{Extent: ended})
		}

		lost := slices.DeleteFunc(history.Pieces, func(p contents.Piece) bool {
			// A catalog may be saved again under a lower index (see catalogIndex).
			isSavedAgain := p.Kind == records.KindSnapshot && p.Last <= end.Last
			return !end.IsZero() && (p.To <= end.To || isSavedAgain)
		})
		next.Add(lost...)
		run.Stored[id.Group] = run.Stored[id.Group] || len(lost) > 0
	}
	return nil
}

// dropPurged removes from next the deleted keyspaces that were purged after the audit had listed
// them, since the next audit would take them for lost. A purge has removed them from recorded.
func (run *AuditRun) dropPurged(ctx context.Context, r *contents.Reader, view *catalog.View, next, recorded *contents.Inventory) error {
	for id := range next.Entries {
		if id.Name == "" || recorded.Entries[id] != nil || !contents.IsDeleted(view, id.Group) {
			continue
		}
		left, err := r.ListPieces(ctx, []string{id.Folder(r.TimelineID)})
		if err != nil {
			return err
		}
		if len(left) == 0 {
			delete(next.Entries, id)
			delete(run.Stored, id.Group)
		}
	}
	return nil
}

// putWatermarks stores marks as a new object.
func (a *auditor) putWatermarks(ctx context.Context, t *local.Target, marks contents.Watermarks) error {
	content := records.EncodeWatermarks(slices.Collect(maps.Values(marks)), t.TimelineID)
	return t.Bucket.Put(ctx, records.WatermarksKey(t.TimelineID, a.Host.NodeID(), time.Now()), bytes.NewReader(content))
}
