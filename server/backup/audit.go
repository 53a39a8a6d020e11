package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/cluster/peerrpc"
)

var (
	// progressService asks a node how far its keyspace replicas have committed and applied.
	progressService = peerrpc.NewService("backup.standing", peerrpc.Empty, peerrpc.Record[progressReply](&codec))
	// auditService tells a node what an audit has found.
	auditService = peerrpc.NewService("backup.audit", peerrpc.Record[auditMessage](&codec), peerrpc.Empty)
)

const (
	// idleAuditInterval is how often the folder is audited while nothing is shipped. While data is
	// shipped, audits are as frequent as runs of the retention.
	idleAuditInterval = 24 * time.Hour
	// markerCheckInterval is how often checkMarker runs while anything is shipped.
	markerCheckInterval = 5 * time.Minute
	// maxHoles bounds the holes of one keyspace that an audit reports, and perAudit is how many
	// results fit into one call.
	maxHoles = 32
	perAudit = 512
	// steadyTicks is how long a leader must have led before its commit index counts as the group's.
	steadyTicks = 10
)

// auditMessage carries a batch of audit results. If Wanted is set, it asks the coordinator for an
// audit instead. Series identifies the run of the backup, and a node that follows another series
// ignores the message.
type auditMessage struct {
	Series  uint64
	Wanted  bool
	Results []auditResult
}

// auditResult is what an audit has found of one group.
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
	// Time and Before are the time and the revision at From. After is the revision at To, or Before
	// if that is not known.
	Time, Before, After int64
	// Needed says that no base follows the hole, so the newest state cannot be restored.
	Needed bool
}

// isComplete reports whether the folder has all that the group's newest state needs.
func (r *auditResult) isComplete() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// audit checks that the backup's folder still has everything that the nodes have shipped
// (uploaded). Objects can vanish, for example through a lifecycle rule of the bucket. The
// coordinator, which is the node that maintains the whole folder, runs the audit (ADR 0050):
//  1. It collects the positions, which say how far each group was shipped. This comes before the
//     listing, so everything that they cover must appear in the listing.
//  2. It lists the folder, and compares each group's history (its stored pieces) with its position.
//     Objects that are damaged, or that the bucket has moved to archival storage, count as missing.
//  3. It sends the results to the nodes, and the leaders ship again what is missing.
//  4. It stores a watermark for each group. That records the index up to which the group was
//     shipped (To), a time by which it had no later command (Until), and when it was last found
//     complete (Seen).
//
// The listing also yields a new inventory, which is a stored list of objects that saves readers a
// listing of their own. And it shows mixtures, which are keyspace names with pieces from two
// different clusters.
func (s *Shipper) audit(ctx context.Context, t *target) error {
	began, view := time.Now().UnixMilli(), s.host.View()
	latest := s.latestIndexes(ctx)
	s.fetchAllPositions(ctx, t)
	shipped := map[flotilla.GroupID]position{}
	results := map[flotilla.GroupID]auditResult{}
	stored := map[flotilla.GroupID]bool{}
	for g := range view.Live() {
		// Until is set for a keyspace that has a temporary name because of a restore. It is not
		// audited.
		if at, known, _ := s.tracker.position(g.ID); known && g.Until == 0 {
			shipped[g.ID] = at
			// This result stands if the listing has nothing of the group.
			results[g.ID] = auditResult{
				Group:    g.ID,
				Baseless: true,
				BaseAt:   at.BaseAt,
			}
		}
	}

	watermarks, old, err := readWatermarks(ctx, t.bucket, t.cluster)
	if err != nil {
		return err
	}

	listed := newInventory()
	// The new inventory replaces only the inventory objects that exist before the folder is listed.
	listed.replaces, err = listInventory(ctx, t.bucket, t.cluster)
	if err != nil {
		return err
	}

	// List the folder, and compare each group with its position. mixtures examines the names that
	// exist in the cluster, and formerMixtures the names that do not.
	archives, ctx := newArchiveSearch(ctx, t.bucket)
	mixtures := mixtureSearch{reader: readerOf(t.bucket, t.cluster)}
	formerMixtures := mixtureSearch{reader: mixtures.reader}
	err = readerOf(t.bucket, t.cluster).eachGroup(ctx, wholeHistory, func(history *keyspaceHistory) error {
		listed.add(history.pieces...)
		e := history.pieces[0].extent
		if _, exists := view.Keyspace(e.Name); exists {
			mixtures.add(ctx, history)
		} else if e.Name != "" {
			formerMixtures.add(ctx, history)
		}
		if err := archives.removeArchived(ctx, history); err != nil {
			return err
		}
		if at, known := shipped[e.Group]; known && at.Name == e.Name {
			history.pieces = slices.DeleteFunc(history.pieces, s.audits.isDamaged)
			results[e.Group] = history.compareWith(at, t)
		}
		stored[e.Group] = true
		return nil
	})
	if err != nil || s.followSeries() != t.settings.Series {
		return err
	}

	archived, err := archives.result(ctx)
	if err != nil {
		return err
	}
	s.audits.lifecycle.Store(&lifecycleReport{t.harmfulRules(ctx), archived})

	mixed := mixtures.result(ctx)
	s.audits.setMixed(mixed)
	// Readers rely on an inventory only if it is marked complete. An inventory omits the older
	// objects, and only the whole history shows a mixture. So a folder with a mixture gets no such
	// mark, and readers go on listing it.
	listed.complete = mayCompleteInventory(view) && len(mixed)+len(formerMixtures.result(ctx)) == 0

	// Advance the watermarks.
	var incomplete []string
	var list []auditResult
	for g, result := range results {
		mark := watermark{Group: g, To: shipped[g].Index}
		if index, known := latest[g]; known && index <= mark.To {
			mark.Until = began
		}
		if result.isComplete() {
			mark.Seen = began
		} else {
			incomplete = append(incomplete, extent{Group: g, Name: shipped[g].Name}.subject())
		}
		watermarks.add(mark)
		result.Seen = watermarks[g].Seen
		list = append(list, result)
	}

	slices.Sort(incomplete)
	if s.audits.setIncomplete(incomplete) {
		s.log.Warn("the bucket has lost objects, which are uploaded again; earlier points in time may no longer be restorable",
			"of", abbreviateNames(incomplete))
	}

	// Tell the nodes, and replace the stored watermarks.
	for some := range slices.Chunk(list, perAudit) {
		s.sendAuditResults(ctx, auditMessage{Series: t.settings.Series, Results: some})
	}
	maps.DeleteFunc(watermarks, func(g flotilla.GroupID, _ watermark) bool {
		return !stored[g] && isDeleted(view, g)
	})
	_, err = s.register(ctx, t)
	err = errors.Join(err, listed.store(ctx, t.bucket, t.cluster), s.putWatermarks(ctx, t, watermarks))
	if err != nil {
		return err
	}
	// An intent is a small object that announces an upload which the inventory does not have yet.
	// Delete the intents that the new inventory covers, and the old objects of the watermarks.
	intents, err := listIntents(ctx, t.bucket, t.cluster, "")
	return errors.Join(err, listed.deleteFulfilled(ctx, t, intents), t.bucket.Delete(ctx, old))
}

// compareWith returns what the history lacks, given that its group was shipped up to the
// position at.
func (history *keyspaceHistory) compareWith(at position, t *target) auditResult {
	result := auditResult{Group: at.Group, BaseAt: at.BaseAt}
	// isLatest reports whether a base or snapshot is as new as the last that was shipped. A group
	// without a name is not a keyspace, and is saved only as snapshots.
	isLatest := func(p piece) bool { return p.Last >= at.BaseAt || p.To >= at.Index }
	if at.Name == "" {
		result.Baseless = !slices.ContainsFunc(history.ofKind(kindSnapshot), isLatest)
		return result
	}

	bases := history.ofKind(kindBase)
	// Any base is enough, because the changes after it lead to the newest state. But an encrypted
	// backup needs the latest base, since an older base may be encrypted to another key.
	result.Baseless = len(bases) == 0 || len(t.recipients) > 0 && !slices.ContainsFunc(bases, isLatest)
	if len(bases) == 0 {
		return result
	}

	// Walk the changes from the oldest base. end is the furthest extent so far, and a piece that
	// begins after it leaves a hole. An empty piece is appended at the position, so that changes
	// which are lost at the very end leave a hole too.
	end, newest := bases[0].extent, bases[len(bases)-1].To
	for _, p := range append(history.ofKind(kindChanges), piece{extent: extent{From: at.Index}}) {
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
			end = p.extent
		}
	}
	result.Holes = result.Holes[max(len(result.Holes)-maxHoles, 0):]
	return result
}

func (s *Shipper) sendAuditResults(ctx context.Context, message auditMessage) {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	auditService.Gather(ctx, s.host, s.host.Reached(), message)
}

func (s *Shipper) serveAudit(_ context.Context, _ flotilla.NodeID, message auditMessage) (none peerrpc.None, _ error) {
	if message.Series != s.followSeries() {
		return none, nil
	}
	if message.Wanted && s.isCoordinator() {
		s.audits.wanted.Store(true)
	}
	for _, r := range message.Results {
		s.audits.record(r)
		if r.asksForWork() && s.node.Store().Lookup(r.Group) != nil {
			s.tracker.markOpen(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// progressReply is the answer of progressService.
type progressReply struct{ Of []replicaProgress }

// replicaProgress is the progress of one replica. Leads says that the replica is a steady leader
// and has applied all that is committed. Only then is Latest the index of the group's last command.
type replicaProgress struct {
	Group          flotilla.GroupID
	Term           flotilla.Term
	Commit, Latest flotilla.Index
	Leads          bool
}

func (s *Shipper) serveProgress(context.Context, flotilla.NodeID, peerrpc.None) (all progressReply, _ error) {
	for _, r := range s.host.Replicas() {
		m := s.node.Store().Lookup(r.ID)
		if m != nil && r.Err == nil && slices.Contains(r.Voters, s.host.NodeID()) {
			latest, _ := m.Latest()
			leads := r.Leader == s.host.NodeID() && r.Applied == r.Commit && (r.Asleep || r.SteadyTicks >= steadyTicks)
			all.Of = append(all.Of, replicaProgress{r.ID, r.Term, r.Commit, latest, leads})
		}
	}
	return all, nil
}

// latestIndexes returns the index of each keyspace's last command. It includes a keyspace only if a
// majority of the voters report the leader's term and commit index, because a node that claims to
// lead may have been deposed. Unlike a linearizable read, this wakes no sleeping group.
func (s *Shipper) latestIndexes(ctx context.Context) map[flotilla.GroupID]flotilla.Index {
	ctx, cancel := context.WithTimeout(ctx, shipInterval)
	defer cancel()
	var leaders []replicaProgress
	votes := map[replicaProgress]int{}
	for _, all := range progressService.Gather(ctx, s.host, s.host.Reached(), peerrpc.None{}) {
		for _, r := range all.Of {
			votes[replicaProgress{Group: r.Group, Term: r.Term, Commit: r.Commit}]++
			if r.Leads {
				leaders = append(leaders, r)
			}
		}
	}

	latest := map[flotilla.GroupID]flotilla.Index{}
	for _, r := range leaders {
		g, _ := s.host.View().FindGroup(r.Group)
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

// auditIfDue audits at an interval while anything is shipped, and after idleAuditInterval
// otherwise. It also audits when the operator or checkMarker has asked for that. Between audits it
// runs checkMarker, provided that the last audit has succeeded.
func (s *Shipper) auditIfDue(schedule *auditSchedule, settings catalog.Backup, interval time.Duration) {
	shipments := s.shipments.Load()
	wanted := s.audits.wanted.Swap(false)
	due := wanted || schedule.due(interval, shipments) || time.Since(schedule.last) >= idleAuditInterval
	if !due {
		if schedule.done && schedule.checkMarker.due(markerCheckInterval, shipments) {
			schedule.checkMarker.finish(shipments, s.runWork(workAuditing, settings, s.checkMarker))
		}
		return
	}

	schedule.checkMarker.finish(shipments, nil)
	err := s.runWork(workAuditing, settings, s.audit)
	if err == nil && len(s.audits.incompleteGroups()) > 0 {
		err = errIncomplete
	}
	schedule.finish(shipments, err)
	// audits.hasFailed assumes a retry within sortInterval.
	schedule.retryDelay = min(schedule.retryDelay, sortInterval)
}

// checkMarker asks for an audit if the marker or the series entry is gone. These are the two small
// objects by which register announces this backup in the bucket, and register stores them again.
// They are the oldest objects, so a rule that expires objects removes them first.
func (s *Shipper) checkMarker(ctx context.Context, t *target) error {
	missing, err := s.register(ctx, t)
	if missing {
		s.audits.wanted.Store(true)
	}
	return err
}
