package backup

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/restore"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// This file decides whether the cluster has the last writes of a group in an earlier life.
//
// Revisions cannot tell: new writes reuse them after a revert, and a recovery or a restore raises
// them. But all three keep a group's id and its log indexes. So the cluster has the writes if its
// log has the life's last command at the same index. Where the log cannot tell and a loss is
// possible, the writes are reported as uncertain. A restore of the cluster begins the log of a
// group that is no keyspace at a higher index, and records the saved one in the catalog.

// lackVerdict is the result of judging a records.LackingEntry.
type lackVerdict int

const (
	lackUndecided lackVerdict = iota // it is left for a later try
	lackDisproved                    // the log has the life's last command
	lackUnlikely                     // nothing shows a loss, or an operator has deleted it
	lackPossible                     // the history is broken, and nothing shows where
	lackFound
)

// earlierLife is what judging needs to know of a life besides its entries. It is zero for one at a
// former place.
type earlierLife struct {
	// isRecoveredFrom says that recoveries have led from it to the present life.
	isRecoveredFrom bool
	// forks are the recoveries of group 0 that may have lost changes of its catalog. isSettled says
	// that `flotilla cluster recover` has dealt with those.
	forks     []catalog.Fork
	isSettled bool

	// reader reads the life. ends has the last pieces of its keyspaces, once one was needed.
	reader *Reader
	ends   map[string][]groupEnd
}

// lackJudge has the evidence for one round of judging.
type lackJudge struct {
	view    *catalog.View
	reached []wire.NodeID
	// answers has what the leaders have said, under the questions.
	answers map[leaderEntry]leaderEntry
	// stored returns the last command of an entry as the backup has it. hasKey is hasKeyOfRevision.
	// They are called only if needed, because they are costly.
	stored func(records.LackingEntry, *earlierLife) storedCommand
	hasKey func(g wire.GroupID, revision int64) (bool, error)
	// isInPresentLife reports whether the backup's present life has the group of an entry too.
	isInPresentLife func(records.LackingEntry) bool
}

// judgeUndecided judges the undecided entries of record, and removes those that show no loss.
func (s *Shipper) judgeUndecided(ctx context.Context, t *target, record *lackingRecord) error {
	// The catalog must know every keyspace that the cluster itself has shipped to an earlier life.
	if !record.hasUndecided() || !s.confirmCatalog(ctx) {
		return nil
	}
	lives, err := s.openEarlierLives(ctx, t, record.livesHere())
	if err != nil {
		return err
	}
	lifeOf := func(e records.LackingEntry) *earlierLife {
		if e.Place != "" {
			return &earlierLife{}
		}
		return lives[e.Life]
	}

	j := lackJudge{view: s.host.View(), reached: s.host.Reached()}
	j.hasKey = func(g wire.GroupID, revision int64) (bool, error) { return s.hasKeyOfRevision(ctx, g, revision) }
	j.stored = func(e records.LackingEntry, life *earlierLife) storedCommand {
		if life.reader == nil {
			return storedCommand{}
		} else if life.ends == nil {
			life.ends, _, err = s.keyspaceEnds(ctx, life.reader)
		}
		return life.reader.commandAtEnd(ctx, endOfEntry(life.ends, e).last)
	}
	var presentEnds map[string][]groupEnd
	j.isInPresentLife = func(e records.LackingEntry) bool {
		if presentEnds == nil {
			presentEnds, _, err = s.keyspaceEnds(ctx, readerOf(t.bucket, t.lifeID))
		}
		return e.Life != t.lifeID && endOfEntry(presentEnds, e).last.Group != 0
	}
	var questions []leaderEntry
	for _, e := range record.Entries {
		if q, exists := j.question(e, lifeOf(e)); e.Undecided && exists {
			questions = append(questions, q)
		}
	}
	j.answers = s.askLeaders(ctx, questions)

	var kept []records.LackingEntry
	for _, e := range record.Entries {
		verdict := lackUndecided
		if e.Undecided && !e.IsOfWholeLife() {
			verdict = j.judge(e, lifeOf(e))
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

func (s *Shipper) openEarlierLives(ctx context.Context, t *target, ids []wire.ClusterID) (map[wire.ClusterID]*earlierLife, error) {
	lives := map[wire.ClusterID]*earlierLife{}
	for _, id := range ids {
		life := &earlierLife{reader: readerOf(t.bucket, id), isRecoveredFrom: records.DescendsFrom(t.lifeID, id)}
		var err error
		life.forks, life.isSettled, err = uncheckedForks(ctx, t.bucket, id, s.host.View().Recovery().Forks)
		if err != nil {
			return nil, err
		}
		lives[id] = life
	}
	return lives, nil
}

// withVerdict returns e after a verdict, and whether it stays in the record. Only a proof overrules
// what an earlier life has found.
func withVerdict(e records.LackingEntry, verdict lackVerdict) (_ records.LackingEntry, stays bool) {
	if verdict == lackUndecided {
		return e, true
	}
	stays = verdict >= lackPossible || (verdict == lackUnlikely && e.Lacks)
	if !e.Lacks || verdict == lackFound {
		e.Uncertain = verdict == lackPossible
	}
	e.Lacks, e.Undecided = true, false
	return e, stays
}

// judgeOtherChanges decides the entries of whole lives. A reverted life has something that the
// cluster lacks. If that is in no other group, it must be in the catalog.
func judgeOtherChanges(entries []records.LackingEntry) (kept []records.LackingEntry) {
	lacks, waits := map[wire.ClusterID]bool{}, map[wire.ClusterID]bool{}
	for _, e := range entries {
		if !e.IsOfWholeLife() {
			lacks[e.Life] = lacks[e.Life] || e.Lacks
			waits[e.Life] = waits[e.Life] || e.Undecided
		}
	}
	for _, e := range entries {
		if e.IsOfWholeLife() && e.Undecided {
			if lacks[e.Life] {
				continue
			}
			e.Lacks, e.Undecided = !waits[e.Life], waits[e.Life]
		}
		kept = append(kept, e)
	}
	return kept
}

// isOfAncestor reports whether the catalog has simply gone on from some state of e's life. After a
// new bootstrap an id is that of another keyspace, and a restore of the cluster marks what it
// leaves out as deleted.
func isOfAncestor(e records.LackingEntry, life *earlierLife) bool {
	return e.Reverted || e.Own || life.isRecoveredFrom
}

// question returns what to ask a leader about e. That is the leader of e's own group, even if that
// has lost its name since, and otherwise of the keyspace that has the name now.
func (j lackJudge) question(e records.LackingEntry, life *earlierLife) (_ leaderEntry, exists bool) {
	q := leaderEntry{Group: e.End.Group, Index: e.End.To}
	g, isKnown := j.view.FindGroup(q.Group)
	if e.End.Name == "" {
		return q, isKnown && !g.Deleted && g.Name == "" && !e.IsOfWholeLife()
	}
	// A keyspace that a restore has replaced because it had no quorum may never answer. One that is
	// kept is waited for, unless its quorum is given up.
	isSetAside := g.FormerName == e.End.Name && (e.SameCluster || e.Kept)
	mayAnswer := hasMajority(g.Members.Voters, j.reached) || (e.Kept && 2*j.view.LostVoters(&g) < len(g.Members.Voters))
	if g.Name == e.End.Name || (isSetAside && mayAnswer) {
		return q, true
	}
	q.Group, exists = j.view.Keyspace(e.End.Name)
	return q, exists && !e.Kept
}

// judge decides whether the cluster lacks the writes of e.
func (j lackJudge) judge(e records.LackingEntry, life *earlierLife) lackVerdict {
	if j.wasGivenUp(e, life) {
		return lackUnlikely
	}
	isLostAt := func(f catalog.Fork) bool { return lostAt(f, j.view, e.End) != "" }
	if life.isRecoveredFrom && !life.isSettled && slices.ContainsFunc(life.forks, isLostAt) {
		return lackUndecided // The recovery is not finished, and leftbehind.go warns of that.
	}

	q, exists := j.question(e, life)
	log, answered := j.answers[q]
	switch {
	case !exists:
		return lackFound
	case !answered:
		return lackUndecided
	case e.End.Name == "":
		isAncestor := isOfAncestor(e, life)
		if g, _ := j.view.PeekGroup(q.Group); !isAncestor && !e.SameCluster {
			log = log.beforeLeap(g.SavedIndex)
		}
		return judgeOtherGroup(e, log, isAncestor)
	}
	return j.judgeKeyspace(e, life, log)
}

// wasGivenUp reports whether e's group was deleted by somebody who wanted none of its writes.
//
// Gap: the disks are reverted while the place is down, and a keyspace with the name and the group
// of a lost one is created, and deleted by force. That passes for a deletion of the lost one, whose
// writes are then not reported.
func (j lackJudge) wasGivenUp(e records.LackingEntry, life *earlierLife) bool {
	if !isOfAncestor(e, life) || !isDeleted(j.view, e.End.Group) || hasReusedID(j.view, e.End) {
		return false
	}
	if e.Kept && life.isRecoveredFrom {
		return false // A recovery deletes it if the lost nodes had given its name to another.
	}
	// After a revert it may have been replaced by an older state, and have expired. Or it was
	// deleted in its reverted state, which a restore from the present life would bring back.
	_, hasSuccessor := j.view.Keyspace(e.End.Name)
	return !e.Reverted || !((hasSuccessor && !e.Kept) || j.isInPresentLife(e))
}

// judgeKeyspace is judge for a keyspace about which a leader has answered.
//
// Gap: the disks are reverted while the place is down, and the backup then moves. If the keyspace's
// log is compacted before the old place comes back, nothing shows the loss, and it is not reported.
func (j lackJudge) judgeKeyspace(e records.LackingEntry, life *earlierLife, log leaderEntry) lackVerdict {
	end, isAncestor := e.End, isOfAncestor(e, life)
	// Restores and recoveries raise a revision to the clock.
	wasRaised := log.Revision > end.Revision && log.Revision >= revisions.Fresh(0, timeAt(end.Last))
	if log.Group != end.Group {
		// The recovery also raises a keyspace that the lost nodes had replaced.
		isPredecessor := life.isRecoveredFrom && recovery.GotNameAfter(j.view, end.Group, log.Group)
		if wasRaised && !isPredecessor {
			return j.judgeRestored(end, log.Group)
		}
		return lackFound
	}

	holder, _ := j.view.Keyspace(end.Name)
	verdict := judgeEntry(end, log, isAncestor, func() storedCommand { return j.stored(e, life) })
	switch {
	case verdict == lackDisproved:
	case !isAncestor && !e.Kept && holder != 0 && holder != log.Group && log.Revision < end.Revision:
		// The cluster was bootstrapped again, and has restored the keyspace over a new one. That
		// has not reused the revision, which could otherwise have come into the restored state.
		return j.judgeRestored(end, holder)
	case wasRaised && !isAncestor && (e.SameCluster || j.view.Epoch < restore.EpochMargin):
		// The cluster was bootstrapped again, and a restored keyspace has got the same id. A
		// restore of the whole cluster would have changed its id and raised its epoch.
		return j.judgeRestored(end, log.Group)
	case verdict == lackFound || !log.Compacted || log.Revision == end.Revision:
	case !isAncestor && !e.SameCluster && !log.Precedes:
		// The log no longer shows from which state the cluster was restored.
		return j.judgeRestored(end, log.Group)
	case e.Reverted || (e.SameCluster && wasRaised && !life.isSettled):
		return lackPossible
	}
	return verdict
}

// judgeRestored decides for a keyspace g that was restored from some unknown state.
//
// Gap: after a revert, new writes reach the last lost revision, and the keyspace is restored from
// them over a day before the backup is compared. The replaced group has then expired with its log,
// and a key of that revision passes for the lost write, which is not reported.
func (j lackJudge) judgeRestored(end records.Extent, g wire.GroupID) lackVerdict {
	hasLastWrite, err := j.hasKey(g, end.Revision)
	if err == nil && hasLastWrite {
		return lackUnlikely
	} else if wire.CodeOf(err) == wire.CodeNoLeader {
		return lackUndecided
	}
	// The last write may also have been a deletion, or have been overwritten since.
	return lackPossible
}

// judgeOtherGroup decides for a group that is no keyspace. Its commands have no times, and a revert
// or a new bootstrap may give another command the same index and term.
//
// Gap: the disks are reverted while the place is down, and only writes of kv are lost. Other writes
// take their place, and the nodes restart again before they reach the backup. The life then does
// not count as reverted, and the loss is not reported.
func judgeOtherGroup(e records.LackingEntry, log leaderEntry, isAncestor bool) lackVerdict {
	isExact := e.Term != 0
	switch {
	case isExact && (log.Beyond || (!log.Compacted && log.Command.Term != e.Term)):
		return lackFound
	case !isAncestor && log.Precedes:
		return lackDisproved // The cluster was restored from that snapshot.
	case log.Beyond || e.Reverted || !isAncestor:
		return lackPossible
	}
	return lackUnlikely
}

// judgeEntry compares the last piece of a keyspace with the entry at the same index of its log.
// isAncestor says that the cluster has gone on from some state of the piece's life.
func judgeEntry(end records.Extent, log leaderEntry, isAncestor bool, stored func() storedCommand) lackVerdict {
	hasCommand, proposedAt := log.Hash != records.ParentHash{}, log.Command.Time
	switch {
	case log.Beyond || log.Revision < end.Revision:
		return lackFound
	case log.Compacted:
		// A cluster that is restored from this very state begins its log here.
		return lackUnlikely
	case hasCommand && end.Kind == records.KindChanges && proposedAt == end.Last:
		return lackDisproved
	}

	if isSame, isKnown := stored().isSame(log.Hash, log.Command); isSame {
		return lackDisproved
	} else if isKnown {
		return lackFound
	}
	// Only the times are left, as when a release before 0.8 has encrypted the piece. That of a
	// piece of changes may be a little later than its last command (see encodeChanges). A command
	// without a time is from before the backup began, so an ancestor has it too.
	isFromBeforeBackup := hasCommand && isAncestor && proposedAt == 0
	isTooEarly := end.Kind == records.KindChanges && proposedAt < end.Last-ordinarySkew && !isFromBeforeBackup
	if proposedAt > end.Last || isTooEarly {
		return lackFound
	}
	return lackUnlikely
}
