package timeline

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/restore"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// This file decides whether the cluster contains the last writes of a group in an earlier timeline.
//
// Revisions cannot tell: new writes reuse them after a revert, and a recovery or a restore raises
// them. But all three keep a group's id and its log indexes. So the cluster contains the writes if
// its log holds the timeline's last command at the same index. Where the log cannot tell and a loss
// is possible, the writes are reported as uncertain.
//
// The exception is a group that is not a keyspace. A restore of the cluster begins its log at a
// higher index, and records the saved index in the catalog (see leaderEntry.beforeLeap).

// lossVerdict is the result of judging a records.MissingWritesEntry.
type lossVerdict int

const (
	lossUndecided lossVerdict = iota // it is left for a later try
	lossDisproved                    // the log contains the timeline's last command
	lossUnlikely                     // nothing shows a loss, or an operator deleted the group
	lossPossible                     // the history is broken, and nothing shows where
	lossConfirmed                    // the writes are missing from the cluster
)

// earlierTimeline is what judging needs to know of a timeline besides its entries. It is zero for
// one at a former location.
type earlierTimeline struct {
	// isRecoveredFrom is true if only recoveries lie between it and the present timeline.
	isRecoveredFrom bool
	// forks are the recoveries of group 0 that may have lost changes of its catalog. isSettled is
	// true once `flotilla cluster recover` dealt with them.
	forks     []catalog.Fork
	isSettled bool

	// reader reads the timeline. ends holds the last pieces of its keyspaces, once one was needed.
	reader *contents.Reader
	ends   map[string][]contents.GroupEnd
}

// lossJudge holds the evidence for one round of judging.
type lossJudge struct {
	view    *catalog.View
	reached []wire.NodeID
	// answers maps each question to a leader's answer.
	answers map[leaderEntry]leaderEntry
	// stored reads the last command of an entry from the backup. hasKey is
	// lossSearch.hasKeyOfRevision. Both are costly, so they are called only if needed.
	stored func(records.MissingWritesEntry, *earlierTimeline) contents.StoredCommand
	hasKey func(g wire.GroupID, revision int64) (bool, error)
	// isInPresentTimeline reports whether the present timeline also contains an entry's group.
	isInPresentTimeline func(records.MissingWritesEntry) bool
}

// judgeUndecided judges the undecided entries of record, and removes those that show no loss.
func (s *lossSearch) judgeUndecided(ctx context.Context, t *local.Target, record *missingWritesRecord) error {
	// The catalog must know every keyspace that the cluster itself uploaded to an earlier timeline.
	if !record.hasUndecided() || !s.ConfirmCatalog(ctx) {
		return nil
	}
	timelines, err := s.openEarlierTimelines(ctx, t, record.timelinesHere())
	if err != nil {
		return err
	}
	timelineOf := func(e records.MissingWritesEntry) *earlierTimeline {
		if e.Location != "" {
			return &earlierTimeline{}
		}
		return timelines[e.Timeline]
	}

	j := lossJudge{view: s.Host.View(), reached: s.Host.Reached()}
	j.hasKey = func(g wire.GroupID, revision int64) (bool, error) { return s.hasKeyOfRevision(ctx, g, revision) }
	j.stored = func(e records.MissingWritesEntry, timeline *earlierTimeline) contents.StoredCommand {
		if timeline.reader == nil {
			return contents.StoredCommand{}
		} else if timeline.ends == nil {
			timeline.ends, _, err = s.keyspaceEnds(ctx, timeline.reader)
		}
		return timeline.reader.CommandAtEnd(ctx, endOfEntry(timeline.ends, e).Last)
	}
	var presentEnds map[string][]contents.GroupEnd
	j.isInPresentTimeline = func(e records.MissingWritesEntry) bool {
		if presentEnds == nil {
			presentEnds, _, err = s.keyspaceEnds(ctx, t.Reader())
		}
		return e.Timeline != t.TimelineID && endOfEntry(presentEnds, e).Last.Group != 0
	}
	var questions []leaderEntry
	for _, e := range record.Entries {
		if q, exists := j.question(e, timelineOf(e)); e.Undecided && exists {
			questions = append(questions, q)
		}
	}
	j.answers = s.askLeaders(ctx, questions)

	var kept []records.MissingWritesEntry
	for _, e := range record.Entries {
		verdict := lossUndecided
		if e.Undecided && !e.IsOfWholeTimeline() {
			verdict = j.judge(e, timelineOf(e))
		}
		if err != nil {
			return err
		}
		if e, stays := withVerdict(e, verdict); stays {
			kept = append(kept, e)
		}
	}
	record.Entries = judgeOtherChanges(kept)
	return ctx.Err()
}

func (s *lossSearch) openEarlierTimelines(
	ctx context.Context,
	t *local.Target,
	ids []wire.ClusterID,
) (map[wire.ClusterID]*earlierTimeline, error) {
	timelines := map[wire.ClusterID]*earlierTimeline{}
	for _, id := range ids {
		timeline := &earlierTimeline{
			reader:          contents.NewReader(t.Bucket, id),
			isRecoveredFrom: records.DescendsFrom(t.TimelineID, id),
		}
		var err error
		timeline.forks, timeline.isSettled, err = uncheckedForks(ctx, t.Bucket, id, s.Host.View().Recovery().Forks)
		if err != nil {
			return nil, err
		}
		timelines[id] = timeline
	}
	return timelines, nil
}

// withVerdict returns e after a verdict, and whether it stays in the record. Only a proof overrules
// a loss that was found in an earlier timeline.
func withVerdict(e records.MissingWritesEntry, verdict lossVerdict) (_ records.MissingWritesEntry, stays bool) {
	if verdict == lossUndecided {
		return e, true
	}
	stays = verdict >= lossPossible || (verdict == lossUnlikely && e.Confirmed)
	if !e.Confirmed || verdict == lossConfirmed {
		e.Uncertain = verdict == lossPossible
	}
	e.Confirmed, e.Undecided = true, false
	return e, stays
}

// judgeOtherChanges decides the entries that stand for whole timelines. A timeline that was left
// after a revert contains some change that the cluster lost. If no other group accounts for that
// change, it must be in the catalog, and the entry stays to report it.
func judgeOtherChanges(entries []records.MissingWritesEntry) (kept []records.MissingWritesEntry) {
	hasLoss, isPending := map[wire.ClusterID]bool{}, map[wire.ClusterID]bool{}
	for _, e := range entries {
		if !e.IsOfWholeTimeline() {
			hasLoss[e.Timeline] = hasLoss[e.Timeline] || e.Confirmed
			isPending[e.Timeline] = isPending[e.Timeline] || e.Undecided
		}
	}
	for _, e := range entries {
		if e.IsOfWholeTimeline() && e.Undecided {
			if hasLoss[e.Timeline] {
				continue
			}
			e.Confirmed, e.Undecided = !isPending[e.Timeline], isPending[e.Timeline]
		}
		kept = append(kept, e)
	}
	return kept
}

// isOfAncestor reports whether the present catalog descends from some state of e's timeline.
// Otherwise its ids and tombstones say nothing about e: a new bootstrap gives the ids to other
// keyspaces, and a restore of the cluster marks what it omits as deleted.
func isOfAncestor(e records.MissingWritesEntry, timeline *earlierTimeline) bool {
	return e.Reverted || e.Own || timeline.isRecoveredFrom
}

// question returns what to ask a leader about e. It addresses e's own group, even if that lost its
// name since, and otherwise the keyspace that owns the name now. exists is false if there is
// neither.
func (j lossJudge) question(e records.MissingWritesEntry, timeline *earlierTimeline) (_ leaderEntry, exists bool) {
	q := leaderEntry{Group: e.End.Group, Index: e.End.To}
	g, isKnown := j.view.FindGroup(q.Group)
	if e.End.Name == "" {
		return q, isKnown && !g.Deleted && g.Name == "" && !e.IsOfWholeTimeline()
	}
	// A keyspace that a restore replaced for want of a quorum may never answer. If it is kept, wait
	// for it, unless its quorum is lost permanently.
	isSetAside := g.FormerName == e.End.Name && (e.SameCluster || e.Kept)
	mayRegainQuorum := 2*j.view.LostVoters(&g) < len(g.Members.Voters)
	mayAnswer := local.HasMajority(g.Members.Voters, j.reached) || (e.Kept && mayRegainQuorum)
	if g.Name == e.End.Name || (isSetAside && mayAnswer) {
		return q, true
	}
	q.Group, exists = j.view.Keyspace(e.End.Name)
	return q, exists && !e.Kept
}

// judge decides whether the writes of e are missing from the cluster.
func (j lossJudge) judge(e records.MissingWritesEntry, timeline *earlierTimeline) lossVerdict {
	if j.wasGivenUp(e, timeline) {
		return lossUnlikely
	}
	isLostAt := func(f catalog.Fork) bool { return lostAt(f, j.view, e.End) != "" }
	if timeline.isRecoveredFrom && !timeline.isSettled && slices.ContainsFunc(timeline.forks, isLostAt) {
		return lossUndecided // The recovery is not finished, and leftbehind.go warns of that.
	}

	q, exists := j.question(e, timeline)
	log, answered := j.answers[q]
	switch {
	case !exists:
		return lossConfirmed
	case !answered:
		return lossUndecided
	case e.End.Name == "":
		isAncestor := isOfAncestor(e, timeline)
		if g, _ := j.view.PeekGroup(q.Group); !isAncestor && !e.SameCluster {
			log = log.beforeLeap(g.SavedIndex)
		}
		return judgeOtherGroup(e, log, isAncestor)
	}
	return j.judgeKeyspace(e, timeline, log)
}

// wasGivenUp reports whether e's group was deleted by somebody who wanted none of its writes.
//
// Gap: the disks are reverted while the location is down, and a keyspace with the name and the
// group of a lost one is created, and deleted by force. That passes for a deletion of the lost one,
// whose writes are then not reported.
func (j lossJudge) wasGivenUp(e records.MissingWritesEntry, timeline *earlierTimeline) bool {
	if !isOfAncestor(e, timeline) || !contents.IsDeleted(j.view, e.End.Group) || hasReusedID(j.view, e.End) {
		return false
	}
	if e.Kept && timeline.isRecoveredFrom {
		return false // A recovery deletes it if the lost nodes had given its name to another.
	}
	// After a revert, a deletion proves less. The keyspace may have been replaced by an older
	// state, and then have expired. Or it was deleted in its reverted state, which a restore from
	// the present timeline would bring back.
	_, hasSuccessor := j.view.Keyspace(e.End.Name)
	mayBeReplaced := hasSuccessor && !e.Kept
	return !e.Reverted || (!mayBeReplaced && !j.isInPresentTimeline(e))
}

// judgeKeyspace is judge for a keyspace whose leader answered with log.
func (j lossJudge) judgeKeyspace(e records.MissingWritesEntry, timeline *earlierTimeline, log leaderEntry) lossVerdict {
	if log.Group != e.End.Group {
		return j.judgeNamesake(e.End, timeline, log)
	}

	isAncestor := isOfAncestor(e, timeline)
	verdict := judgeEntry(e.End, log, isAncestor, func() contents.StoredCommand { return j.stored(e, timeline) })
	if verdict == lossDisproved {
		return verdict
	}
	if !isAncestor {
		if restored, found := j.findRestoreAfterBootstrap(e, log); found {
			return j.judgeRestored(e.End, restored)
		}
	}

	isInconclusive := log.Compacted && verdict != lossConfirmed && log.Revision != e.End.Revision
	if isInconclusive {
		return j.judgeCompacted(e, timeline, log)
	}
	return verdict
}

// wasRaisedSince reports whether a restore or a recovery raised the keyspace's revision after the
// piece end was stored. Both raise it to a value that they derive from the clock.
func wasRaisedSince(end records.Extent, log leaderEntry) bool {
	return log.Revision > end.Revision && log.Revision >= revisions.Fresh(0, contents.TimeAt(end.Last))
}

// judgeNamesake decides for a keyspace whose name now belongs to another group, log.Group. That
// group can contain the writes only if it was restored from the backup.
func (j lossJudge) judgeNamesake(end records.Extent, timeline *earlierTimeline, log leaderEntry) lossVerdict {
	// A raised revision is no sign of a restore in a keyspace that the lost nodes had replaced,
	// because the recovery raises that one too.
	isPredecessor := timeline.isRecoveredFrom && recovery.GotNameAfter(j.view, end.Group, log.Group)
	if wasRaisedSince(end, log) && !isPredecessor {
		return j.judgeRestored(end, log.Group)
	}
	return lossConfirmed
}

// findRestoreAfterBootstrap returns the group into which e's keyspace seems to have been restored
// after the cluster was bootstrapped again. A new cluster reuses group ids, so log may describe a
// keyspace that only shares the id.
func (j lossJudge) findRestoreAfterBootstrap(e records.MissingWritesEntry, log leaderEntry) (wire.GroupID, bool) {
	// A new keyspace got the id, and a restore then replaced it. It must not have reached the
	// revision of e, or a key with that revision in the restored state could be its own.
	owner, _ := j.view.Keyspace(e.End.Name)
	wasReplaced := !e.Kept && owner != 0 && owner != log.Group
	if wasReplaced && log.Revision < e.End.Revision {
		return owner, true
	}

	// The restored keyspace itself got the id. A restore of the whole cluster looks similar, but it
	// changes the cluster's id and raises its epoch.
	isClusterRestored := !e.SameCluster && j.view.Epoch >= restore.EpochMargin
	return log.Group, wasRaisedSince(e.End, log) && !isClusterRestored
}

// judgeCompacted decides for a keyspace whose log no longer reaches back to e's last command, and
// whose revision has moved past e's.
//
// Gap: the disks are reverted while the location is down, and the backup then moves. If the
// keyspace's log is compacted before the old location comes back, nothing shows the loss, and it is
// not reported.
func (j lossJudge) judgeCompacted(
	e records.MissingWritesEntry,
	timeline *earlierTimeline,
	log leaderEntry,
) lossVerdict {
	isClusterRestored := !isOfAncestor(e, timeline) && !e.SameCluster
	if isClusterRestored && !log.Precedes {
		// The log no longer shows from which state the cluster was restored.
		return j.judgeRestored(e.End, log.Group)
	}

	mayBeLostInRecovery := e.SameCluster && wasRaisedSince(e.End, log) && !timeline.isSettled
	if e.Reverted || mayBeLostInRecovery {
		return lossPossible
	}
	return lossUnlikely
}

// judgeRestored decides for a keyspace g that was restored from an unknown state. A key that was
// written at the last revision of end suggests that the state included that write.
//
// Gap: after a revert, new writes reach the last lost revision, and the keyspace is restored from
// them over a day before the backup is compared. The replaced group has then expired with its log,
// and a key of that revision passes for the lost write, which is not reported.
func (j lossJudge) judgeRestored(end records.Extent, g wire.GroupID) lossVerdict {
	hasLastWrite, err := j.hasKey(g, end.Revision)
	if err == nil && hasLastWrite {
		return lossUnlikely
	} else if wire.CodeOf(err) == wire.CodeNoLeader {
		return lossUndecided
	}
	// The last write may also have been a deletion, or have been overwritten since.
	return lossPossible
}

// judgeOtherGroup decides for a group that is not a keyspace. Its commands carry no times, and a
// revert or a new bootstrap may give another command the same index and term.
//
// Gap: the disks are reverted while the location is down, and only writes of kv are lost. Other
// writes take their indexes, and the nodes restart again before they reach the backup. The timeline
// then does not count as reverted, and the loss is not reported.
func judgeOtherGroup(e records.MissingWritesEntry, log leaderEntry, isAncestor bool) lossVerdict {
	isExact := e.Term != 0
	switch {
	case isExact && (log.Beyond || (!log.Compacted && log.Command.Term != e.Term)):
		return lossConfirmed
	case !isAncestor && log.Precedes:
		return lossDisproved // The cluster was restored from that snapshot.
	case log.Beyond || e.Reverted || !isAncestor:
		return lossPossible
	}
	return lossUnlikely
}

// judgeEntry compares the last piece of a keyspace with the entry at the same index of its log.
// isAncestor is the result of isOfAncestor.
func judgeEntry(
	end records.Extent,
	log leaderEntry,
	isAncestor bool,
	stored func() contents.StoredCommand,
) lossVerdict {
	hasCommand, proposedAt := log.Hash != records.ParentHash{}, log.Command.Time
	switch {
	case log.Beyond || log.Revision < end.Revision:
		return lossConfirmed
	case log.Compacted:
		// A cluster that is restored from this very state begins its log here.
		return lossUnlikely
	case hasCommand && end.Kind == records.KindChanges && proposedAt == end.Last:
		return lossDisproved
	}

	switch compareCommands(stored(), loggedCommand{hash: log.Hash, id: log.Command}) {
	case matchSame:
		return lossDisproved
	case matchDifferent:
		return lossConfirmed
	}

	// Only the times are left, as for a piece that a release before 0.8 encrypted. The time of a
	// piece of changes may be a little later than its last command's (see ship.EncodeChanges). A
	// command without a time is from before the backup began, so an ancestor contains it too.
	isFromBeforeBackup := hasCommand && isAncestor && proposedAt == 0
	isTooEarly := end.Kind == records.KindChanges && proposedAt < end.Last-contents.OrdinarySkew && !isFromBeforeBackup
	if proposedAt > end.Last || isTooEarly {
		return lossConfirmed
	}
	return lossUnlikely
}
