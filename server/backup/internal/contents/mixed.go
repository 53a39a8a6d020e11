package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/server/backup/internal/records"
)

// ErrMixed says that a folder of the backup contains two histories of one keyspace, from two
// clusters. That can happen because version 0.3 let a cluster that was bootstrapped again upload
// into the folder of the lost one. ErrMixed is returned as the cause of an ObjectError.
var ErrMixed = errors.New("the backup mixes two histories of this keyspace")

// minBump separates ordinary differences between revisions from jumps. A restore raises ("bumps")
// the revision by more than minBump. The revision in the name of a backup's object may lag behind
// the object's last command, but by less than minBump.
const minBump = 500_000_000

// mixedError reports that the pieces p and q come from two different clusters.
//
// A cluster that is bootstrapped again gives out the same group ids and log indexes as the lost
// one. If both uploaded into one folder, their pieces look alike, and a restore could combine them
// into a state that never existed. A reader detects that in four ways:
//
//   - During a replay, each section must continue the command before it (continuityCheck in package
//     read).
//   - Within a group, the revision must not fall, or jump without a reason (CheckRevisions).
//   - Pieces that cover the same log indexes must have the same commands (checkOverlaps).
//   - Groups of one name must have been made in the order of their ids (checkUnmixed).
func mixedError(p, q Piece) error {
	return &ObjectError{
		p.Object.Key,
		fmt.Errorf("%w: the other history includes %s; "+
			"to restore the first history, give --from, and --at with a time before the second began",
			ErrMixed, q.Object.Key),
	}
}

// history returns the bases and the sections of changes in one list, ordered by the index at which
// they end.
func (h *History) history() []Piece {
	pieces := append(h.OfKind(records.KindChanges), h.OfKind(records.KindBase)...)
	slices.SortStableFunc(pieces, func(a, b Piece) int { return cmp.Compare(a.To, b.To) })
	return pieces
}

// CheckRevisions looks for mixed histories, using the revisions in the names of the objects. Within
// one group the revision never falls. It jumps only where the keyspace was recovered after losing
// its quorum, or was promoted, which means that it took over from a source that it could not reach.
func (r *Reader) CheckRevisions(ctx context.Context, history *History) error {
	pieces := history.history()
	if len(pieces) == 0 {
		return nil
	}
	prev := pieces[0]
	var jump revisionJump
	for _, next := range pieces[1:] {
		if jump.explainsFall(prev, next) {
			// Accept next, but compare the following piece with prev again.
			jump.laggingRevision = next.Revision
			continue
		}
		if revisionFalls(prev, next) {
			return mixedError(next, prev)
		}
		if revisionJumps(prev, next) {
			explained := revisions.Bumped(prev.Revision, next.Revision) || r.mayHaveBumped(ctx, history, prev, next)
			if !explained {
				return mixedError(next, prev)
			}
			jump.fromRevision, jump.toIndex = prev.Revision, next.To
		}
		prev = next
	}
	return nil
}

// revisionJump describes the last jump of the revision that CheckRevisions accepted.
//
// The revision in the name of a section of changes can lag behind its last command. So a section
// that overlaps a jump may be named with a revision from before the jump, and that is no fall. For
// example, a base at index 100 has revision 2,000,000,000 after a jump from 70. A section from
// index 90 to 110 comes after that base, but may still be named with 70.
type revisionJump struct {
	// fromRevision is the revision before the jump, which is 70 in the example.
	fromRevision int64
	// toIndex is where the first piece after the jump ends, which is 100 in the example.
	toIndex flotilla.Index
	// laggingRevision is the last lagging revision that was accepted. Later pieces may be named
	// with it too.
	laggingRevision int64
}

// explainsFall reports whether the revision seems to fall from prev to next, but only lags behind
// the jump.
func (j *revisionJump) explainsFall(prev, next Piece) bool {
	seemsToFall := prev.Revision-next.Revision > minBump
	mayLag := next.Kind == records.KindChanges && next.Revision >= j.fromRevision
	overlapsJump := next.From < j.toIndex
	return seemsToFall && mayLag && (overlapsJump || next.Revision == j.laggingRevision)
}

// revisionFalls reports whether the revision really falls from prev to next. The revision of a base
// is exact, whereas the revision of changes may lag by up to minBump.
func revisionFalls(prev, next Piece) bool {
	rise := next.Revision - prev.Revision
	return (rise < 0 && next.Kind == records.KindBase) || -rise > minBump
}

// revisionJumps reports whether the revision rises by more from prev to next than ordinary writes
// can explain. The allowance is minBump for each 1,024 log entries in between, plus a remainder
// below minBump. For example, the rise must be below minBump across 1,000 entries, and below three
// times minBump across 2,048.
func revisionJumps(prev, next Piece) bool {
	const entriesPerBump = 1024
	rise, entries := next.Revision-prev.Revision, int64(next.To-prev.To)
	return rise/minBump > entries/entriesPerBump
}

// mayHaveBumped reports whether a command may have raised the revision between prev and next. The
// revisions alone cannot tell, because a second cluster that version 0.3 restored also begins at a
// very high revision. So it reads the commands.
func (r *Reader) mayHaveBumped(ctx context.Context, history *History, prev, next Piece) bool {
	// Walk the changes backwards from next, looking for a command that bumps. reached is the index
	// down to which they have been searched.
	reached := next.To
	for _, c := range slices.Backward(history.OfKind(records.KindChanges)) {
		// Take only a section that contains the index reached, so that the search crosses no gap.
		if c.From >= reached || c.To < reached {
			continue
		}
		var found bool
		err := r.ReadPieces(ctx, []Piece{c}, func(_ records.Extent, content io.Reader) error {
			return records.ReadChanges(content, func(command records.Change) error {
				found = found || (command.Index <= next.To && linkwire.MayBump(command.Data))
				return nil
			})
		})
		// Give an unreadable piece the benefit of the doubt. A replay that needs the piece will
		// fail on it anyway.
		if found || err != nil {
			return true
		}

		reached = c.From
		// Give up once the search is back beyond prev. If prev is a piece of changes, its revision
		// may lag, so the bump may be in an earlier piece. The search then continues until it meets
		// a piece with a lower revision.
		if reached < prev.To && (prev.Kind == records.KindBase || c.Revision < prev.Revision) {
			return false
		}
	}
	// No piece contains the command. It may still have been in a gap of the backup. Assume so if
	// all of this holds:
	//
	//   - The search ended at a gap before it reached prev.
	//   - next is not older than prev.
	//   - The new revision does not look like the work of a restore by version 0.3, which set it to
	//     the time in microseconds (nearClock; the division by 1000 gives milliseconds). The
	//     exception is an old revision that had more than 14 digits already (Long), because a real
	//     bump from there can also end near the clock.
	const decade = 3650 * DayMillis
	nearClock := next.Last-decade < next.Revision/1000 && next.Revision/1000 < next.Last+DayMillis
	return reached > prev.To && prev.Last <= next.Last && (revisions.Long(prev.Revision) || !nearClock)
}

// UnmixedUpTo checks the histories of one keyspace's name, and returns those that a restore to the
// moment m can use. Normally it returns them unchanged, with an error if they mix two clusters. If
// they do and m is given as a time, it drops the pieces after m and checks again. So a moment
// before the second cluster began can still be restored.
func (r *Reader) UnmixedUpTo(
	ctx context.Context,
	histories []*History,
	m Moment,
) (earlier []*History, _ error) {
	if err := r.checkUnmixed(ctx, histories...); err == nil || m.Time.IsZero() {
		return histories, err
	}
	for _, history := range histories {
		if pieces := slices.DeleteFunc(slices.Clone(history.Pieces), m.precedes); len(pieces) > 0 {
			earlier = append(earlier, &History{pieces})
		}
	}
	return earlier, r.checkUnmixed(ctx, earlier...)
}

// checkUnmixed looks for pieces of a second cluster among the keyspace histories of one name.
// A continuityCheck is not enough, because it sees only the pieces that one
// replay reads. A restore could then follow the cluster with the longer log, although the other
// cluster is more recent.
func (r *Reader) checkUnmixed(ctx context.Context, histories ...*History) error {
	// before holds the first piece of each earlier history.
	var before []Piece
	for _, history := range slices.SortedFunc(slices.Values(histories), compareIDs) {
		pieces := history.history()
		if err := r.CheckRevisions(ctx, history); err != nil {
			return err
		}
		if err := r.checkOverlaps(ctx, history); err != nil {
			return err
		}
		if len(pieces) == 0 {
			continue
		}

		// Compare with the groups that have lower ids. One cluster gives out rising ids, so this
		// group must have been created after those. If it ended before one of them began, the two
		// belong to different clusters.
		last := pieces[len(pieces)-1]
		for _, p := range before {
			if wasRestoredAfter(p, last) {
				return mixedError(p, last)
			}
		}
		before = append(before, pieces[0])
	}
	return nil
}

// wasRestoredAfter reports whether the group that begins with the piece first was restored after
// the piece other was written, and at a higher revision. For example, group 5 was restored on
// Friday, but the pieces of group 9 end on the Monday before.
//
// The time of a restore is known only if version 0.3 made it, because the revision is then that
// time in microseconds. A revision counts as such a time if first was written within a day of it.
func wasRestoredAfter(first, other Piece) bool {
	const longestRestore = DayMillis
	restoredAt := first.Revision / 1000 // in milliseconds
	isRestoreTime := restoredAt <= first.Last && first.Last < restoredAt+longestRestore
	return isRestoreTime && other.Last < restoredAt && other.Revision < first.Revision
}

// checkOverlaps compares pieces of changes that cover the same log indexes, but whose times do not
// overlap. That suggests two clusters. Wrong clocks can cause it too, so it is an error only if the
// commands differ.
func (r *Reader) checkOverlaps(ctx context.Context, history *History) error {
	// furthest is the piece so far that reaches the highest index.
	var furthest Piece
	for _, p := range history.OfKind(records.KindChanges) {
		if p.From < furthest.To && TimesAreApart(p.Extent, furthest.Extent) {
			end := min(p.To, furthest.To)
			one, err := r.lastParentHash(ctx, p, p.From, end)
			other, otherErr := r.lastParentHash(ctx, furthest, p.From, end)
			// Ignore an unreadable piece. A replay that needs the piece will fail on it anyway.
			if err == nil && otherErr == nil && one != other {
				return mixedError(p, furthest)
			}
		}
		if p.To > furthest.To {
			furthest = p
		}
	}
	return ctx.Err()
}

// TimesAreApart reports whether one of the two extents ends before the other begins.
func TimesAreApart(a, b records.Extent) bool { return a.First > b.Last || b.First > a.Last }

// lastParentHash returns the hash of the piece's last command with an index in (from, to].
func (r *Reader) lastParentHash(ctx context.Context, p Piece, from, to flotilla.Index) (records.ParentHash, error) {
	var last flotilla.Command
	err := r.ReadPieces(ctx, []Piece{p}, func(_ records.Extent, content io.Reader) error {
		return records.ReadChanges(content, func(c records.Change) error {
			if from < c.Index && c.Index <= to {
				last = c.Command
			}
			return nil
		})
	})
	return records.ParentHashOf(last), err
}
