package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

var (
	// progressService asks a node how far its keyspace replicas have committed and applied.
	progressService = peerrpc.NewService("backup.standing", peerrpc.Empty, peerrpc.Record[progressReply](&codec))
	// auditService tells a node what an audit has found.
	auditService = peerrpc.NewService("backup.audit", peerrpc.Record[auditMessage](&codec), peerrpc.Empty)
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

// auditMessage carries a batch of audit results to a node. If Wanted is set, it instead asks the
// coordinator, the node that runs the audits, for an audit. Series changes whenever the backup
// starts afresh, as in a new location. A node ignores a message whose Series is not its own.
type auditMessage struct {
	Series  uint64
	Wanted  bool
	Results []auditResult
}

// auditResult is what an audit has found out about one group. The backup of a keyspace consists of
// bases, which are full copies of its state, and of the commands that followed them.
type auditResult struct {
	Group flotilla.GroupID
	// Seen is when the group was last found complete, in Unix milliseconds.
	Seen int64
	// Holes are the runs of commands that the folder lacks after the group's oldest base, in
	// log order.
	Holes []hole
	// Baseless says that the group needs a new full copy of its state: a base for a keyspace, or a
	// snapshot for another group. BaseAt is the time of the newest copy that was shipped before the
	// audit, so the new copy must be later than that.
	Baseless bool
	BaseAt   int64
}

// hole is a run of commands that the folder lacks: those after From, up to To.
type hole struct {
	From, To flotilla.Index
	// Time is the time of the command at From. Before and After are the keyspace's revisions at
	// From and at To. If the revision at To is not known, After equals Before.
	Time, Before, After int64
	// Needed says that no base follows the hole, so the newest state cannot be restored.
	Needed bool
}

// isComplete reports whether the folder has all that the group's newest state needs.
func (r *auditResult) isComplete() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// auditor runs the audits at the coordinator.
type auditor struct {
	*Node
	positions *Positions
	gate      *Gate
	registry  *Registry
	audits    *audits
	saver     *snapshotSaver
}

// audit checks that the backup's folder still has everything that the nodes have shipped. Objects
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
func (a *auditor) audit(ctx context.Context, t *target) error {
	run := a.beginAudit(ctx, t)
	reader := t.reader()
	nextInventory := newInventory()
	// The new inventory replaces only the inventory objects that exist before the folder is listed.
	parts, err := listInventory(ctx, t.bucket, t.timelineID)
	if err != nil {
		return err
	}
	nextInventory.replaces = parts

	archives, ctx := newArchiveSearch(ctx, t.bucket)
	run.mixtures.reader = t.reader()
	run.formerMixtures.reader = run.mixtures.reader
	err = reader.eachGroup(ctx, wholeHistory, func(history *History) error {
		nextInventory.add(history.pieces...)
		nextInventory.trim(history.id())
		e := history.pieces[0].Extent
		run.ends[history.id()] = history.end()
		run.searchMixtures(ctx, history)
		if err := archives.removeArchived(ctx, history); err != nil {
			return err
		}
		a.auditHistory(run, t, e, history)
		return nil
	})
	// If the backup has begun a new series meanwhile, the results are obsolete.
	if err != nil || a.positions.syncSeries() != t.settings.Series {
		return err
	}

	if err := run.auditAnchors(ctx, t, &a.saver.catalogs); err != nil {
		return err
	}

	// Read the old records only now, so that they lack what was purged during the listing.
	uploaded, err := reader.readUploads(ctx)
	if err := cmp.Or(err, uploaded.unreadMarks); err != nil {
		return err
	}
	if err := run.dropPurged(ctx, reader, a.host.View(), nextInventory, uploaded.recorded); err != nil {
		return err
	}
	if err := run.rememberLost(ctx, reader, nextInventory, uploaded.recorded); err != nil {
		return err
	}
	nextInventory.undelivered = uploaded.recorded.undelivered
	watermarks := uploaded.marks

	archived, err := archives.result(ctx)
	if err != nil {
		return err
	}
	// For the node's status, keep the bucket's rules that harm the backup, and what they have
	// archived.
	a.audits.lifecycle.Store(&lifecycleReport{harmfulRules(ctx, t), archived})

	mixed := run.mixtures.result(ctx)
	a.audits.setMixed(mixed)
	// Readers rely on an inventory only if it is marked complete. They must still notice a mixture,
	// but that shows only in the whole history, and an inventory omits the older objects. So with a
	// mixture the inventory is not marked, and readers go on listing the folder.
	nextInventory.complete = len(mixed)+len(run.formerMixtures.result(ctx)) == 0

	results, incomplete := run.advanceWatermarks(watermarks, mixed)
	// A deleted keyspace is not judged, but its last changes may be in a pack, of which only a
	// watermark can tell.
	for id, end := range run.ends {
		if id.Name != "" && end.To > 0 && isDeleted(run.view, id.Group) {
			watermarks.add(records.Watermark{Group: id.Group, To: end.To})
		}
	}
	if a.audits.setIncomplete(incomplete) {
		a.log.Warn("the bucket has lost objects, which are uploaded again; earlier points in time may no longer be restorable",
			"of", abbreviateNames(incomplete))
	}
	for some := range slices.Chunk(results, resultsPerMessage) {
		a.audits.broadcastAuditMessage(ctx, auditMessage{Series: t.settings.Series, Results: some})
	}

	// Store the new inventory and the watermarks, except those of deleted groups that were purged
	// or have expired. register restores the objects by which readers find the backup, if they are
	// missing.
	maps.DeleteFunc(watermarks, func(g flotilla.GroupID, _ records.Watermark) bool {
		return !run.stored[g] && isDeleted(run.view, g)
	})
	_, err = a.registry.register(ctx, t)
	err = errors.Join(err, nextInventory.store(ctx, t.bucket, t.timelineID), a.putWatermarks(ctx, t, watermarks))
	if err != nil {
		return err
	}
	// An intent is a small object that announces an upload which the inventory does not list yet.
	// Delete the intents that the new inventory covers, and the objects that held the previous
	// watermarks.
	intents, err := listIntents(ctx, t.bucket, t.timelineID, "")
	return errors.Join(err, nextInventory.deleteFulfilled(ctx, t.bucket, t.timelineID, intents), t.bucket.Delete(ctx, uploaded.markKeys))
}

// auditRun is the state of one audit.
type auditRun struct {
	// began is when the audit began, in Unix milliseconds, and view is the catalog at that time.
	began int64
	view  *catalog.View
	// latest has the index of each keyspace's last command, where that is known.
	latest map[flotilla.GroupID]flotilla.Index
	// shipped and results have the position and the result of each group that is audited.
	shipped map[flotilla.GroupID]position
	results map[flotilla.GroupID]auditResult
	// ends has the end of each history in the listing.
	ends map[records.HistoryID]listedEnd
	// stored has the groups that appear in the listing, or that the bucket has lost.
	stored map[flotilla.GroupID]bool
	// mixtures examines the names of keyspaces that exist in the cluster, and formerMixtures the
	// other names.
	mixtures, formerMixtures mixtureSearch
}

// beginAudit collects the positions of the groups.
func (a *auditor) beginAudit(ctx context.Context, t *target) *auditRun {
	run := &auditRun{
		began:   time.Now().UnixMilli(),
		view:    a.host.View(),
		shipped: map[flotilla.GroupID]position{},
		results: map[flotilla.GroupID]auditResult{},
		ends:    map[records.HistoryID]listedEnd{},
		stored:  map[flotilla.GroupID]bool{},
	}
	run.latest = a.latestIndexes(ctx)
	a.positions.fetchAllPositions(ctx, t)
	for g := range run.view.Live() {
		// Audit the groups that have a position. Skip a successor that has yet to get its name.
		if at, known, _ := a.positions.position(g.ID); known && !g.Stage().AwaitsName() {
			run.shipped[g.ID] = at
			// This result stands if the listing has nothing of the group.
			run.results[g.ID] = auditResult{Group: g.ID, Baseless: true, BaseAt: at.BaseAt}
		}
	}
	return run
}

// searchMixtures passes the history of a keyspace to the search that examines its name.
func (run *auditRun) searchMixtures(ctx context.Context, history *History) {
	name := history.pieces[0].Name
	if _, exists := run.view.Keyspace(name); exists {
		run.mixtures.add(ctx, history)
	} else if name != "" {
		run.formerMixtures.add(ctx, history)
	}
}

// auditHistory compares a history with its group's position. e is the extent of any piece that the
// listing has found of it. history itself may have no piece left, if all of them are archived.
func (a *auditor) auditHistory(run *auditRun, t *target, e records.Extent, history *History) {
	if at, known := run.shipped[e.Group]; known && at.Name == e.Name {
		history.pieces = slices.DeleteFunc(history.pieces, a.audits.isDamaged)
		run.results[e.Group] = compareWithPosition(history, at, t)
	}
	run.stored[e.Group] = true
}

// auditAnchors asks for a whole catalog if an object that the newest one builds on is missing or
// damaged. The listing does not show which those are, but the coordinator has saved them.
func (run *auditRun) auditAnchors(ctx context.Context, t *target, catalogs *catalogWriter) error {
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
func (run *auditRun) advanceWatermarks(marks watermarks, mixed []string) (results []auditResult, incomplete []string) {
	for g, result := range run.results {
		mark := records.Watermark{Group: g, To: run.shipped[g].Index}
		// The group's last command is shipped, so it had no later one when the audit began.
		// That says nothing of a name which it has lost.
		if index, known := run.latest[g]; known && index <= mark.To && !run.view.StageOf(g).HasLostName() {
			mark.Until = run.began
		}
		name := run.shipped[g].Name
		if !result.isComplete() {
			incomplete = append(incomplete, subjectOf(records.Extent{Group: g, Name: name}))
		} else if !slices.Contains(mixed, name) {
			mark.Seen = run.began
		}
		marks.add(mark)
		result.Seen = marks[g].Seen
		results = append(results, result)
	}
	slices.Sort(incomplete)
	return results, incomplete
}

// compareWithPosition returns what the history lacks, given that its group was shipped up to the
// position at.
func compareWithPosition(history *History, at position, t *target) auditResult {
	result := auditResult{Group: at.Group, BaseAt: at.BaseAt}
	// isLatest reports whether a base or snapshot is at least as new as the last that was shipped,
	// by its time or its index. A group without a name is not a keyspace, and is saved only as
	// snapshots.
	isLatest := func(p piece) bool { return p.Last >= at.BaseAt || p.To >= at.Index }
	if at.Name == "" {
		result.Baseless = !slices.ContainsFunc(history.ofKind(records.KindSnapshot), isLatest)
		return result
	}

	bases := history.ofKind(records.KindBase)
	// Any base is enough, because the changes after it lead to the newest state. But an encrypted
	// backup, which has recipients, needs the latest base, since an older base may be encrypted to
	// another key.
	result.Baseless = len(bases) == 0 || (len(t.recipients) > 0 && !slices.ContainsFunc(bases, isLatest))
	if len(bases) == 0 {
		return result
	}

	// Walk through the pieces with changes, beginning at the oldest base. end is the extent that
	// reaches furthest so far, and a piece that begins after it leaves a hole. An empty piece at
	// the shipped index is appended, so that changes which are lost at the very end leave a
	// hole too.
	end, newest := bases[0].Extent, bases[len(bases)-1].To
	for _, p := range append(history.ofKind(records.KindChanges), piece{From: at.Index}) {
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

// broadcastAuditMessage sends audit results, or a request for an audit, to all reachable nodes.
func (a *audits) broadcastAuditMessage(ctx context.Context, message auditMessage) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	auditService.Gather(ctx, a.host, a.host.Reached(), message)
}

// serveAudit handles an auditMessage. If a result shows that something is missing, and this node
// has a replica of that group, the node's next round of shipping examines the group (markPending).
func (a *audits) serveAudit(_ context.Context, _ flotilla.NodeID, message auditMessage) (none peerrpc.None, _ error) {
	if message.Series != a.positions.syncSeries() {
		return none, nil
	}
	if message.Wanted && a.isCoordinator() {
		a.wanted.Store(true)
	}
	for _, r := range message.Results {
		a.record(r)
		if r.asksForWork() && a.keyspaces.Store().Lookup(r.Group) != nil {
			a.positions.markPending(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// progressReply is the answer of progressService.
type progressReply struct{ Of []replicaProgress }

// replicaProgress is the progress of one replica. Leads says that the replica has applied all that
// any replica may have committed, and that it has led for steadyTicks or leads a sleeping group.
// Only then is Latest the index of the group's last command.
type replicaProgress struct {
	Group          flotilla.GroupID
	Term           flotilla.Term
	Commit, Latest flotilla.Index
	Leads          bool
}

func (a *auditor) serveProgress(context.Context, flotilla.NodeID, peerrpc.None) (all progressReply, _ error) {
	for _, r := range a.host.Replicas() {
		m := a.keyspaces.Store().Lookup(r.ID)
		if m != nil && r.Err == nil && slices.Contains(r.Voters, a.host.NodeID()) {
			latest, _ := m.Latest()
			isSteady := r.Asleep || r.SteadyTicks >= steadyTicks
			leads := a.keyspaces.LeadsUpToDate(&r) && isSteady
			all.Of = append(all.Of, replicaProgress{r.ID, r.Term, r.Commit, latest, leads})
		}
	}
	return all, nil
}

// latestIndexes returns the index of each keyspace's last command. It includes a keyspace only if a
// majority of the voters report the leader's term and commit index, because a node that claims to
// lead may have been deposed. Unlike a linearizable read, this wakes no sleeping group.
func (a *auditor) latestIndexes(ctx context.Context) map[flotilla.GroupID]flotilla.Index {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	var leaders []replicaProgress
	votes := map[replicaProgress]int{}
	for _, all := range progressService.Gather(ctx, a.host, a.host.Reached(), peerrpc.None{}) {
		for _, r := range all.Of {
			votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}]++
			if r.Leads {
				leaders = append(leaders, r)
			}
		}
	}

	latest := map[flotilla.GroupID]flotilla.Index{}
	for _, r := range leaders {
		g, _ := a.host.View().FindGroup(r.Group)
		if 2*votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}] > len(g.Members.Voters) {
			latest[r.Group] = r.Latest
		}
	}
	return latest
}

// auditSchedule is the schedule of the audits at the coordinator.
type auditSchedule struct {
	periodicTask
	checkMarker periodicTask
}

// errIncomplete stands for an audit that has found something missing. The schedule treats it as a
// failure, and so repeats the audit early.
var errIncomplete = errors.New("the folder is incomplete")

// auditIfDue runs an audit if one is due. That is after interval if anything was shipped, and after
// idleAuditInterval otherwise. It also audits when the operator or checkMarker has asked for that.
// Between audits it runs checkMarker, provided that the last audit has succeeded.
func (a *auditor) auditIfDue(schedule *auditSchedule, settings catalog.Backup, interval time.Duration) {
	shipments := a.positions.shipments.Load()
	wanted := a.audits.wanted.Swap(false)
	due := wanted || schedule.due(interval, shipments) || time.Since(schedule.last) >= idleAuditInterval
	if !due {
		if schedule.done && schedule.checkMarker.due(markerCheckInterval, shipments) {
			schedule.checkMarker.finish(shipments, a.gate.runWork(workAuditing, settings, a.checkMarker))
		}
		return
	}

	schedule.checkMarker.finish(shipments, nil)
	err := a.gate.runWork(workAuditing, settings, a.audit)
	if err == nil && len(a.audits.incompleteGroups()) > 0 {
		err = errIncomplete
	}
	schedule.finish(shipments, err)
	// Repeat a failed audit within sortInterval. The nodes ignore a failure that is older than that
	// (audits.hasFailed).
	schedule.retryDelay = min(schedule.retryDelay, sortInterval)
}

// checkMarker is a cheap test for lost objects. It asks for an audit if the marker or the series
// entry is gone, which are the two small objects by which readers find this backup in the bucket.
// They are its oldest objects, so a rule that expires objects removes them first. register looks
// for them, and stores them again if they are missing.
func (a *auditor) checkMarker(ctx context.Context, t *target) error {
	missing, err := a.registry.register(ctx, t)
	if missing {
		a.audits.wanted.Store(true)
	}
	return err
}
