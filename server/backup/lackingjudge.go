package backup

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"flotilla"
	"flotilla/catalog"
	"flotilla/catalog/restore"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/ownfield"
	"flotilla/internal/recovery"
	"flotilla/internal/recovery/revisions"
	"flotilla/mvcc/mvccwire"
	"flotilla/raft/wire"
)

// This file decides whether the cluster has the last writes of a keyspace in an earlier life.
//
// Revisions cannot tell: new writes reuse them after a revert, and a recovery or a restore raises
// them. But all three keep a group's id and its log indexes. So the cluster has the writes if its
// log has the life's last command at the same index.

// leadersService asks a node to describe one entry in the log of each of several keyspaces. The
// node answers only for those that it leads, because a leader's log has all that is committed.
var leadersService = peerrpc.NewService(
	"backup.leaders", peerrpc.Record[leaderEntries](&codec), peerrpc.Record[leaderEntries](&codec),
)

// leaderEntries is the request and the reply of leadersService.
type leaderEntries struct{ Of []leaderEntry }

// leaderEntry describes the entry at Index in a leader's log. A request sets only Group and Index.
type leaderEntry struct {
	Group flotilla.GroupID
	Index flotilla.Index

	// Revision is the keyspace's present revision.
	Revision int64
	// Beyond says that the log ends before Index, and Compacted that it begins after it.
	Beyond, Compacted bool
	// Hash is the parentHash of the entry's last command, or zero if it has none. Time is the time
	// in that command, or 0.
	Hash [16]byte
	Time int64
}

func (s *Shipper) serveLeaders(_ context.Context, _ flotilla.NodeID, q leaderEntries) (reply leaderEntries, _ error) {
	reached := s.host.Reached()
	for _, e := range q.Of {
		r, _ := s.host.Replica(e.Group)
		machine := s.node.Store().Lookup(e.Group)
		last, _, err := s.host.Group(e.Group).LogEnd()
		if err != nil || machine == nil || !s.leads(e.Group) || !hasMajority(r.Voters, reached) {
			continue
		}
		e.Beyond = last < e.Index
		if !e.Beyond && r.Applied < e.Index {
			continue // A new leader has yet to commit the entry.
		}
		_, e.Revision = machine.Latest()

		commands, _, err := s.host.Group(e.Group).Commands(max(e.Index, 1)-1, e.Index, 1)
		e.Compacted = errors.Is(err, flotilla.ErrCompacted)
		if err != nil && !e.Compacted {
			continue
		}
		if n := len(commands); n > 0 {
			e.Hash = parentHashOf(commands[n-1])
			e.Time = timeIn(commands[n-1].Data)
		}
		reply.Of = append(reply.Of, e)
	}
	return reply, nil
}

// timeIn returns the time at which a command was made, or 0. The command with which a recovery
// begins has that time in a field of its own.
func timeIn(command []byte) int64 {
	if len(command) > 0 && mvccwire.Op(command[0]) == mvccwire.OpRecover {
		var fields [ownfield.RecoverTime + 1]int64
		_ = mvccwire.Decode(command[1:], fields[:], nil) // It was applied, so it is well-formed.
		return fields[ownfield.RecoverTime]
	}
	proposedAt, _ := mvccwire.ReadTime(command)
	return proposedAt
}

// askLeaders returns the answers to the questions that a leader has answered. Each is stored under
// its question.
func (s *Shipper) askLeaders(ctx context.Context, questions []leaderEntry) map[leaderEntry]leaderEntry {
	ctx, cancel := context.WithTimeout(ctx, reachTimeout)
	defer cancel()
	answers := map[leaderEntry]leaderEntry{}
	for some := range slices.Chunk(questions, perGossip/2) {
		for _, reply := range leadersService.Gather(ctx, s.host, s.host.Reached(), leaderEntries{some}) {
			for _, e := range reply.Of {
				answers[leaderEntry{Group: e.Group, Index: e.Index}] = e
			}
		}
	}
	return answers
}

// listEnds returns an undecided entry for each keyspace that was written to and not deleted in an
// earlier life.
func (s *Shipper) listEnds(ctx context.Context, t *target, life foundLife) (entries []lackingEntry, _ error) {
	ends, _, err := s.lastHolders(ctx, t, life.id)
	if err != nil {
		return nil, err
	}
	leftAfterRevert, err := wasLeftAfterRevert(ctx, t.bucket, life.id)
	if err != nil {
		return nil, err
	}
	unchecked, _, err := uncheckedForks(ctx, t.bucket, life.id, s.host.View().Recovery().Forks)
	if err != nil {
		return nil, err
	}

	entry := lackingEntry{Life: life.id, Undecided: true, SameCluster: life.cluster == s.cluster()}
	// A recovery of group 0 marks the folder as forked too, before it notes why.
	entry.Reverted = entry.SameCluster && leftAfterRevert && len(unchecked) == 0
	if entry.Reverted {
		entries = append(entries, entry)
	}
	for _, name := range slices.Sorted(maps.Keys(ends)) {
		end := ends[name]
		if !end.deleted && end.revision > EmptyRevision && !strings.Contains(name, "-restoring-") {
			entry.End = end.last.extent
			entry.End.Revision = end.revision
			entries = append(entries, entry)
		}
	}
	return entries, nil
}

// lackVerdict is the result of judging a lackingEntry.
type lackVerdict int

const (
	lackUndecided lackVerdict = iota // it is left for a later try
	lackDisproved                    // the log has the life's last command
	lackUnlikely                     // nothing shows a loss, or an operator has replaced it
	lackFound
)

// earlierLife is what judging needs to know of a life besides its entries.
type earlierLife struct {
	*Reader
	// isRecoveredFrom says that recoveries have led from it to the present life.
	isRecoveredFrom bool
	// forks are the recoveries of group 0 that may have lost changes of its catalog. isSettled says
	// that `flotilla cluster recover` has dealt with those.
	forks     []catalog.Fork
	isSettled bool
	// ends has the last pieces of its keyspaces, once one of them was needed.
	ends map[string]groupEnd
}

// judgeUndecided judges the undecided entries of record, and removes those that show no loss.
func (s *Shipper) judgeUndecided(ctx context.Context, t *target, record *lackingRecord) error {
	// The catalog must know every keyspace that the cluster itself has shipped to an earlier life.
	if !record.hasUndecided() || !s.confirmCatalog(ctx) {
		return nil
	}
	lives := map[wire.ClusterID]*earlierLife{}
	for _, id := range record.livesHere() {
		life := &earlierLife{Reader: readerOf(t.bucket, id), isRecoveredFrom: descendsFrom(t.lifeID, id)}
		var err error
		life.forks, life.isSettled, err = uncheckedForks(ctx, t.bucket, id, s.host.View().Recovery().Forks)
		if err != nil {
			return err
		}
		lives[id] = life
	}

	view := s.host.View()
	var questions []leaderEntry
	for _, e := range record.Entries {
		if q, hasHolder := e.question(view); e.Undecided && hasHolder {
			questions = append(questions, q)
		}
	}
	answers := s.askLeaders(ctx, questions)

	var kept []lackingEntry
	for _, e := range record.Entries {
		verdict := lackUndecided
		if life := lives[e.Life]; e.Undecided && e.End.Name != "" && life != nil {
			var err error
			verdict = e.judge(view, life, answers, func() (hash parentHash) {
				if life.ends == nil {
					life.ends, _, err = s.lastHolders(ctx, t, e.Life)
				}
				return life.hashAtEnd(ctx, life.ends[e.End.Name].last)
			})
			if err != nil {
				return err
			}
		}
		// Only a proof overrules what an earlier life has found.
		if verdict == lackDisproved || (verdict == lackUnlikely && !e.Lacks) {
			continue
		}
		if verdict != lackUndecided {
			e.Lacks, e.Undecided = true, false
		}
		kept = append(kept, e)
	}
	record.Entries = judgeOtherChanges(kept)
	return ctx.Err()
}

// judgeOtherChanges decides the entries without a name. A reverted life has something that the
// cluster lacks. If that is no keyspace, it must be in the catalog or in another group.
func judgeOtherChanges(entries []lackingEntry) (kept []lackingEntry) {
	lacks, waits := map[wire.ClusterID]bool{}, map[wire.ClusterID]bool{}
	for _, e := range entries {
		if e.End.Name != "" {
			lacks[e.Life] = lacks[e.Life] || e.Lacks
			waits[e.Life] = waits[e.Life] || e.Undecided
		}
	}
	for _, e := range entries {
		if e.End.Name == "" && e.Undecided {
			if lacks[e.Life] {
				continue
			}
			e.Lacks, e.Undecided = !waits[e.Life], waits[e.Life]
		}
		kept = append(kept, e)
	}
	return kept
}

// question returns what to ask the leader of the keyspace that has e's name in the cluster.
func (e lackingEntry) question(view *catalog.View) (_ leaderEntry, hasHolder bool) {
	holder, hasHolder := view.Keyspace(e.End.Name)
	return leaderEntry{Group: holder, Index: e.End.To}, hasHolder
}

// judge decides whether the cluster lacks the writes of e. storedHash returns the hash of their
// last command in the backup, or zero if that cannot be read.
func (e lackingEntry) judge(
	view *catalog.View,
	life *earlierLife,
	answers map[leaderEntry]leaderEntry,
	storedHash func() parentHash,
) lackVerdict {
	end := e.End
	// After a new bootstrap, the id is that of another keyspace. A restore of the cluster marks
	// what it leaves out as deleted. So the catalog counts only if it has simply gone on from that
	// life.
	isAncestor := e.Reverted || life.isRecoveredFrom
	g, _ := view.FindGroup(end.Group)
	if isAncestor && (isDeleted(view, end.Group) || g.FormerName == end.Name) {
		return lackUnlikely // The cluster itself has deleted or replaced it.
	}
	isLostAt := func(f catalog.Fork) bool { return lostAt(f, view, end) != "" }
	if life.isRecoveredFrom && !life.isSettled && slices.ContainsFunc(life.forks, isLostAt) {
		return lackUndecided // The recovery is not finished, and leftbehind.go warns of that.
	}
	q, hasHolder := e.question(view)
	if !hasHolder {
		return lackFound
	}
	log, answered := answers[q]
	if !answered {
		return lackUndecided
	}

	// Restores and recoveries raise a revision to the clock.
	wasRaised := log.Revision > end.Revision && log.Revision >= revisions.Fresh(0, timeAt(end.Last))
	if q.Group != end.Group {
		// The recovery also raises a keyspace that the lost nodes had replaced.
		isPredecessor := life.isRecoveredFrom && recovery.GotNameAfter(view, end.Group, q.Group)
		if wasRaised && !isPredecessor {
			return lackUnlikely
		}
		return lackFound
	}

	verdict := judgeEntry(end, log, isAncestor, storedHash)
	switch {
	case verdict == lackDisproved:
	case wasRaised && !life.isRecoveredFrom && (e.SameCluster || view.Epoch < restore.EpochMargin):
		// The cluster was bootstrapped again, and a restored keyspace has got the same id. A
		// restore of the whole cluster would have changed its id and raised its epoch.
		return lackUnlikely
	case log.Compacted && e.SameCluster && log.Revision != end.Revision:
		// The log cannot tell any more. Suspect a keyspace whose history is known to be broken.
		if e.Reverted || (wasRaised && !life.isSettled) {
			return lackFound
		}
	}
	return verdict
}

// judgeEntry compares the last piece of a group with the entry at the same index of its log.
// isAncestor says that the cluster has gone on from some state of the piece's life.
func judgeEntry(end extent, log leaderEntry, isAncestor bool, storedHash func() parentHash) lackVerdict {
	hasCommand := log.Hash != parentHash{}
	switch {
	case log.Beyond || log.Revision < end.Revision:
		return lackFound
	case log.Compacted:
		// A cluster that is restored from this very state begins its log here.
		return lackUnlikely
	case hasCommand && end.Kind == kindChanges && log.Time == end.Last:
		return lackDisproved
	case hasCommand && isAncestor && end.Kind != kindChanges && log.Time <= end.Last:
		// The cluster's own commands are later than all of that life. This spares a download for
		// each idle keyspace.
		return lackDisproved
	}

	if hash := storedHash(); hash == log.Hash && hasCommand {
		return lackDisproved
	} else if hash != (parentHash{}) {
		return lackFound
	}
	// The backup is encrypted, so only the times are left. That of a piece of changes may be a
	// little later than its last command (see encodeChanges). A command without a time is from
	// before the backup began, so an ancestor has it too.
	isFromBeforeBackup := hasCommand && isAncestor && log.Time == 0
	isTooEarly := end.Kind == kindChanges && log.Time < end.Last-ordinarySkew && !isFromBeforeBackup
	if log.Time > end.Last || isTooEarly {
		return lackFound
	}
	return lackUnlikely
}
