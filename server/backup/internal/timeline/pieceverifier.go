package timeline

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// MaxClockSkew is assumed to exceed the difference between the clocks of any two nodes. So a stored
// piece cannot contain a command whose time is that much later than the piece's.
const MaxClockSkew = time.Hour

// UnverifiedPiece is the last piece of a group in the folder, before it is checked against the
// group's Raft log.
//
// A piece beyond the group's position is suspicious, but does not prove a fork. Positions are
// stored only periodically, so such pieces are usual after a crash of all nodes. The group's log
// decides: if the piece's commands are missing from it, there is a fork.
type UnverifiedPiece struct {
	// Last is the extent of the piece.
	Last records.Extent
	// StartedAt is when the node started to use the backup, or last saw its clock jump, as after a
	// suspension. It is in Unix milliseconds.
	StartedAt int64
}

// pieceVerifier compares the last pieces in the folder with the local logs.
type pieceVerifier struct {
	*local.Node
	positions *progress.Positions
	forks     *ForkDetector
}

// verifyPieces checks the unverified pieces against the local replicas, and tells the ForkDetector
// which of them match. It returns a description of the first fork that it finds, or "".
func (v *pieceVerifier) verifyPieces(ctx context.Context, t *local.Target, unverified []UnverifiedPiece) (fork string) {
	stored := &StoredEnds{Node: v.Node, Target: t, Ctx: ctx}
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	confirmed := sync.OnceValue(func() bool { return v.ConfirmCatalog(ctx) })
	for _, pending := range unverified {
		last := pending.Last
		if isForeign(v.Host.View(), last) {
			// The piece contradicts the catalog, for example because the catalog does not know its
			// group. The local catalog may only have been behind, so check again once it is
			// confirmed to be up to date.
			if confirmed() && isForeign(v.Host.View(), last) {
				return fmt.Sprintf("its %s does not match the catalog", contents.SubjectOf(last))
			}
			continue
		}

		subject, at := contents.SubjectOf(last), contents.FormatTime(last.Last)
		switch v.judgePiece(ctx, t, pending, stored) {
		case pieceUndecided:
			continue
		case pieceAheadOfLog:
			return fmt.Sprintf("its %s, as of %s, is ahead of the cluster", subject, at)
		case PieceDiffersFromLog:
			return fmt.Sprintf("its %s, as of %s, contains other commands than the log", subject, at)
		case PieceAccepted:
		}
		v.forks.markVerified(last.Group)
	}
	return ""
}

// PieceVerdict is the result of checking a piece against its group's log.
type PieceVerdict int

// These are the results of checking a piece.
const (
	pieceUndecided      PieceVerdict = iota // the piece is left for a later try
	PieceAccepted                           // the piece shows no fork
	pieceAheadOfLog                         // a fork: the group has not reached the piece's end
	PieceDiffersFromLog                     // a fork: the log holds other commands than the piece
)

// judgePiece checks one piece against the local replica of its group. If the piece matches and the
// uploads cannot continue from the group's position, it also moves that position to the piece's
// end.
func (v *pieceVerifier) judgePiece(
	ctx context.Context,
	t *local.Target,
	pending UnverifiedPiece,
	stored *StoredEnds,
) PieceVerdict {
	last := pending.Last
	at, known, _ := v.positions.Position(last.Group)
	r, here := v.Host.Replica(last.Group)
	remembered := known && at.Index >= last.To // A node remembers uploading the piece.
	if remembered || contents.IsDeleted(v.Host.View(), last.Group) {
		return PieceAccepted
	}
	if !here || r.Err != nil {
		return pieceUndecided
	}

	if v.replicaIsBehind(last) {
		// The replica may only be lagging. There is a fork only if it leads, and applied all that
		// was committed. hasAllCommitted takes time, so the other two checks are repeated after it.
		upToDate := v.Leads(last.Group) && v.hasAllCommitted(ctx, last)
		if upToDate && v.Leads(last.Group) && v.replicaIsBehind(last) {
			return pieceAheadOfLog
		}
		return pieceUndecided
	}
	if last.Group == wire.MetadataGroup {
		return PieceAccepted // The pieces of the other groups show its forks (isForeign).
	} else if last.Name == "" {
		return v.judgeSnapshot(last, stored)
	}
	if v.wasOverwritten(pending) || (known && v.hasFewerCommands(last, at)) {
		return PieceDiffersFromLog
	}
	if verdict := v.JudgeLastEntry(pending, stored); verdict != PieceAccepted {
		return verdict
	}

	// The piece matches. If the position is lost, or the log does not reach back to it, continue
	// from the end of the piece. The exception is a series that began after this node started: in a
	// new series, every keyspace must upload a new base.
	positionUnusable := !known || v.HasCompacted(at.Group, at.Index)
	if positionUnusable && t.Settings.Series == v.positions.SeriesAtStart() {
		v.resume(t, last)
	}
	return PieceAccepted
}

// judgeSnapshot checks the last snapshot of a group that is not a keyspace against the local log,
// which reaches the snapshot's index.
//
// A revert may give another command the same index and term. But a leader's log contains every
// committed entry. So a command from before this node's start must have been in the log at that
// start. The exception is a leader that was still catching up then, while no node remembers the
// snapshot either. That only begins a timeline needlessly.
func (v *pieceVerifier) judgeSnapshot(end records.Extent, stored *StoredEnds) PieceVerdict {
	theirs, err := stored.commandAt(end)
	if err != nil {
		return pieceUndecided
	}
	id := theirs.ID
	commands, last, err := v.Host.Group(end.Group).Commands(max(id.Index, 1)-1, id.Index, 1)
	if id.Term == 0 {
		return PieceAccepted // The snapshot names no command.
	} else if err == nil && last == id.Index && local.LastOf(commands).Term != id.Term {
		return PieceDiffersFromLog
	}

	startedAt, logEnd, isKnown := v.forks.stateAtStart(end.Group)
	isFromBeforeStart := end.Last < startedAt
	switch {
	case !isKnown || !isFromBeforeStart || id.Index <= logEnd:
		return PieceAccepted
	case v.Leads(end.Group):
		return PieceDiffersFromLog
	}
	return pieceUndecided
}

// replicaIsBehind reports whether the revision or the commit index of the local replica is below
// the end of the piece with the extent e.
func (v *pieceVerifier) replicaIsBehind(e records.Extent) bool {
	r, _ := v.Host.Replica(e.Group)
	if m := v.Keyspaces.Store().Lookup(e.Group); m != nil {
		if _, revision := m.Latest(); revision < e.Revision {
			return true
		}
	}
	return r.Commit < e.To
}

// hasAllCommitted reports whether the local replica of e's group, which leads, applied all that the
// group committed before the call. It finds out by making a linearizable read.
func (v *pieceVerifier) hasAllCommitted(ctx context.Context, e records.Extent) bool {
	g := v.Host.Group(e.Group)
	// The state machine of a group that is not a keyspace is unknown here, so it cannot be queried.
	// But an export also begins with a linearizable read, so start one and abort it.
	if e.Name == "" {
		var export abortingWriter
		_, _ = g.Export(ctx, &export)
		if !export.written {
			return false
		}
	} else if _, err := inside.Unheld(g).Query(ctx, mvccwire.Request(mvccwire.OpSummary, nil)); err != nil {
		return false
	}
	soon, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	// The caller looks at the replica's status next, which may lag behind the read. Give it a
	// second to reach the piece's end.
	_ = g.Wait(soon, e.To)
	return ctx.Err() == nil
}

// abortingWriter aborts an export at its first write, and records that the write happened.
type abortingWriter struct{ written bool }

// Write implements io.Writer.
func (w *abortingWriter) Write([]byte) (int, error) {
	w.written = true
	return 0, io.ErrClosedPipe
}

// wasOverwritten reports whether the log holds other commands than the piece, at the same indexes.
//
// It finds the log's last command at or before the piece's end. Without a fork, that is the piece's
// last command, and was proposed no later than the piece's time. It is taken for another command if
// it was proposed after the node started, or at least MaxClockSkew after the piece's time. A piece
// from after the node's start is never judged to be overwritten.
//
// For example, a piece ends at index 50 at 10:00, and the node started at 10:20. If the log's
// command at index 50 was proposed at 10:25, it cannot be the one in the piece. If the node started
// only at 14:00, any time from 11:00 on shows that.
func (v *pieceVerifier) wasOverwritten(pending UnverifiedPiece) bool {
	// Elections add entries without commands, so search back through up to this many entries.
	// Commands(index-1, index, 1) reads just the entry at index.
	const lookBack = 16
	for index := pending.Last.To; index > 0 && index+lookBack > pending.Last.To; index-- {
		if commands, _, _ := v.Host.Group(pending.Last.Group).Commands(index-1, index, 1); len(commands) > 0 {
			proposedAt, _ := mvccwire.ReadTime(commands[0].Data)
			pieceTime := pending.Last.Last
			tooLate := min(pending.StartedAt, pieceTime+MaxClockSkew.Milliseconds())
			return pieceTime < pending.StartedAt && proposedAt >= tooLate
		}
	}
	return false
}

// JudgeLastEntry compares the end of a piece with the log's entry at the same index. It detects a
// fork that wasOverwritten misses because the nodes restarted after they took the other commands.
func (v *pieceVerifier) JudgeLastEntry(pending UnverifiedPiece, stored *StoredEnds) PieceVerdict {
	end := pending.Last
	commands, last, err := v.Host.Group(end.Group).Commands(max(end.To, 1)-1, end.To, 1)
	g, _ := v.Host.View().FindGroup(end.Group)
	entry := localEntry{
		isInLog:    err == nil && last == end.To,
		command:    local.LastOf(commands),
		isSetAside: g.Stage().IsSetAside(),
	}
	return entry.judge(pending, func() (contents.StoredCommand, error) { return stored.commandAt(end) })
}

// localEntry is the entry of the local log at the index where a keyspace's piece ends.
type localEntry struct {
	// isInLog is false if the entry is compacted, or beyond the committed part of the log.
	isInLog bool
	// command is the entry's last command, or zero if the entry is empty.
	command flotilla.Command
	// isSetAside is true if the keyspace is set aside, and no longer owns its name.
	isSetAside bool
}

// judge compares the entry with the end of the piece. It calls readStored only if the times leave a
// doubt. If nothing proves a fork, it accepts the piece.
func (e localEntry) judge(pending UnverifiedPiece, readStored func() (contents.StoredCommand, error)) PieceVerdict {
	if !e.isInLog {
		return PieceAccepted // There is nothing to compare.
	}
	end, command := pending.Last, e.command
	proposedAt := local.TimeIn(command.Data)
	if end.Revision <= contents.EmptyRevision && end.Kind == records.KindBase && proposedAt <= end.Last {
		return PieceAccepted // The piece contains no write that could be lost.
	} else if command.Index != 0 && proposedAt == end.Last {
		return PieceAccepted
	}

	theirs, err := readStored()
	if err != nil {
		return pieceUndecided
	}
	switch compareCommands(theirs, describeCommand(command)) {
	case matchSame:
		return PieceAccepted
	case matchDifferent:
		return PieceDiffersFromLog
	}

	// Only the times are left, as for a piece that a release before 0.8 encrypted. Allow for two
	// things: the clock of a command's proposer may have been a little ahead, and the base of a
	// keyspace that lost its name is dated back when it is uploaded.
	mayBeDatedBack := end.Kind == records.KindBase && e.isSetAside
	if !mayBeDatedBack && end.Last < pending.StartedAt && proposedAt > end.Last+contents.OrdinarySkew {
		return PieceDiffersFromLog
	}
	return PieceAccepted
}

// StoredEnds reads the last pieces of groups during one call of verifyPieces. It lists the folder
// at most once. That may take long, so the time limit of that call does not apply to Ctx.
type StoredEnds struct {
	Node   *local.Node
	Target *local.Target
	Ctx    context.Context

	// reader is nil before the listing, whose results are pieces and err.
	reader *contents.Reader
	pieces map[records.Extent]contents.Piece
	err    error
}

// commandAt returns what can be read of the last command in the piece with the extent end.
func (e *StoredEnds) commandAt(end records.Extent) (contents.StoredCommand, error) {
	ctx, cancel := e.Node.WhileFollowed(e.Ctx, e.Target.Settings)
	defer cancel()
	if e.reader == nil {
		e.reader, e.pieces = e.Target.Reader(), map[records.Extent]contents.Piece{}
		defer e.Node.Indexes.Share(e.reader)()
		e.err = e.reader.EachGroup(ctx, contents.NewestState, func(history *contents.History) error {
			furthest := history.FindEnd().Last.To
			for _, p := range history.Pieces {
				if p.To == furthest {
					e.pieces[p.Extent] = p
				}
			}
			return nil
		})
	}
	p, found := e.pieces[end]
	if e.err != nil || !found {
		return contents.StoredCommand{}, e.err
	}
	if p.Kind == records.KindSnapshot {
		return contents.StoredCommand{ID: e.reader.LastCommandOfSnapshot(ctx, p)}, ctx.Err()
	}
	return e.reader.CommandAtEnd(ctx, p), ctx.Err()
}

// hasFewerCommands detects a fork that wasOverwritten misses, in which the empty entries of
// elections took the indexes of the lost commands. It reports whether the log's commands between
// the position at and the end of the piece e are too few for the piece's revision.
func (v *pieceVerifier) hasFewerCommands(e records.Extent, at progress.Position) bool {
	commands, last, err := v.Host.Group(e.Group).Commands(at.Index, e.To, local.MaxShareBytes)
	return err == nil && last == e.To && areTooFew(commands, e.Revision-at.Revision, e.Last)
}

// areTooFew reports whether commands cannot have made so many revisions, and were all proposed
// before the time end. An ordinary command raises the revision by at most one. So if there are 10
// revisions and only 7 such commands, some are lost.
func areTooFew(commands []flotilla.Command, revisions, end int64) bool {
	for _, c := range commands {
		proposedAt, isTimed := mvccwire.ReadTime(c.Data)
		if !isTimed || proposedAt >= end || mayMakeManyRevisions(c) {
			return false
		}
	}
	return int64(len(commands)) < revisions
}

// mayMakeManyRevisions reports whether c can raise the revision by more than one. That holds for
// the events that a follower replays, for a change of its link (a takeover), and for a recovery. c
// must not be empty.
func mayMakeManyRevisions(c flotilla.Command) bool {
	op := mvccwire.Op(c.Data[0])
	return op == mvccwire.OpReplay || op == mvccwire.OpLink || op == mvccwire.OpRecover
}

// resume sets a keyspace's position to the end of its last piece e, after all nodes lost that
// position. The uploads then continue from there, so that the crash leaves no gap in the backup. A
// keyspace without any position also gets a new base, because the encryption keys may have changed.
//
// Gap: a first base that the bucket stores only after the listing is no piece to resume from. The
// next audit fills the gap before the second base, but only if the log still holds the commands.
func (v *pieceVerifier) resume(t *local.Target, e records.Extent) {
	// A keyspace that was deleted or replaced since is still uploaded under its former name.
	if g, _ := v.Host.View().FindGroup(e.Group); g.OwnName() == e.Name && v.hasTimedCommandsAfter(e) {
		v.positions.Merge(t.Settings.Series, []progress.Position{{
			Group:    e.Group,
			Name:     e.Name,
			Index:    e.To,
			Revision: e.Revision,
			Shipped:  e.Last,
		}})
	}
}

// hasTimedCommandsAfter reports whether the local log holds all committed commands after the piece
// e, and each carries a time. It reads them in parts, because they may fill many packs.
func (v *pieceVerifier) hasTimedCommandsAfter(e records.Extent) bool {
	r, _ := v.Host.Replica(e.Group)
	for after := e.To; after < r.Commit; {
		commands, last, err := v.Host.Group(e.Group).Commands(after, r.Commit, local.MaxShareBytes)
		if err != nil || last <= after || !local.AllTimed(commands) {
			return false
		}
		after = last
	}
	return true
}
