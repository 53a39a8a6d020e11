package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"flotilla"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/recovery/revisions"
)

// ErrMixed says that a folder has two histories of one keyspace. Version 0.3 let a cluster that was
// bootstrapped again ship into the folder of the lost one. It is the cause of an ObjectError.
var ErrMixed = errors.New("the backup mixes two histories of this keyspace")

// minBump is less than what a restore adds to a revision, and more than the revision of an extent
// can be too low.
const minBump = 500_000_000

func mixedError(p, q piece) error {
	return &ObjectError{
		p.object.Key,
		fmt.Errorf("%w: the other has %s; --from and an --at before the second began restore the first",
			ErrMixed, q.object.Key),
	}
}

// continuityCheck verifies that the changes of one section continue what a replay has
// applied before.
type continuityCheck struct {
	// have is the index of the replay, and want its parent hash there.
	have flotilla.Index
	want parentHash
	// got is the section's parent hash at that index. overlaps says that it has that entry itself,
	// so that no parent hash means no command.
	got      parentHash
	overlaps bool
}

func newContinuityCheck(have flotilla.Index, want parentHash, e extent, content io.Reader) *continuityCheck {
	if e.From < have {
		return &continuityCheck{have: have, want: want, overlaps: true}
	}
	return &continuityCheck{have: have, want: want, got: parentHashIn(content)}
}

// skip records a command that the replay has applied already.
func (s *continuityCheck) skip(c change) {
	if c.Index == s.have {
		s.got = parentHashOf(c.Command)
	}
}

// check is called once all applied commands are skipped.
func (s *continuityCheck) check() error {
	if s.want != (parentHash{}) && s.got != s.want && (s.overlaps || s.got != parentHash{}) {
		return fmt.Errorf("%w: this object continues another command at index %d than the one before it has",
			ErrMixed, s.have)
	}
	return nil
}

// history returns the bases and the changes of l, by the index at which they end.
func (l *keyspaceHistory) history() []piece {
	pieces := append(l.ofKind(kindChanges), l.ofKind(kindBase)...)
	slices.SortStableFunc(pieces, func(a, b piece) int { return cmp.Compare(a.To, b.To) })
	return pieces
}

// checkRevisions looks for mixed histories in the names of the objects. Within one group the
// revision never falls, and jumps only where the keyspace was recovered in place or promoted.
func (r *Reader) checkRevisions(ctx context.Context, l *keyspaceHistory) error {
	pieces := l.history()
	// The revision in the name of a piece of changes can lag behind the piece's last command. So a
	// piece that overlaps a jump may be named with a revision from before the jump, and that is no
	// fall. jumpedFrom is the revision before the last jump, and jumpedTo the first piece after it.
	// tooLow is the last lagging revision that was accepted, because later pieces may be named with
	// it too.
	var p, jumpedTo piece
	var jumpedFrom, tooLow int64
	for i, q := range pieces {
		switch rise := q.Revision - p.Revision; {
		case i == 0:
		case -rise > minBump &&
			q.Kind == kindChanges &&
			q.Revision >= jumpedFrom &&
			(q.From < jumpedTo.To || q.Revision == tooLow):
			tooLow = q.Revision
			continue
		case rise < 0 && q.Kind == kindBase || -rise > minBump:
			return mixedError(q, p)
		case rise/minBump <= int64(q.To-p.To)>>10:
		case revisions.Bumped(p.Revision, q.Revision) || r.mayHaveBumped(ctx, l, p, q):
			jumpedFrom, jumpedTo = p.Revision, q
		default:
			return mixedError(q, p)
		}
		p = q
	}
	return nil
}

// mayHaveBumped reports whether a command may have raised the revision from that of p to that of q.
// A long revision can also be that of a second history, which version 0.3 has restored, so only the
// commands tell.
func (r *Reader) mayHaveBumped(ctx context.Context, l *keyspaceHistory, p, q piece) bool {
	reached := q.To
	for _, c := range slices.Backward(l.ofKind(kindChanges)) {
		if c.From >= reached || c.To < reached {
			continue
		}
		var found bool
		err := r.readPieces(ctx, []piece{c}, func(_ extent, content io.Reader) error {
			return readChanges(content, func(next change) error {
				found = found || next.Index <= q.To && linkwire.MayBump(next.Data)
				return nil
			})
		})
		// a piece that cannot be read matters only to a replay that needs it
		if found || err != nil {
			return true
		}

		reached = c.From
		// changes may name too low a revision
		if reached < p.To && (p.Kind == kindBase || c.Revision < p.Revision) {
			return false
		}
	}
	// The command may be in a gap. But only a long revision is bumped to the time in microseconds,
	// which is where version 0.3 restores to.
	const decade = 3650 * dayMillis
	nearClock := q.Last-decade < q.Revision/1000 && q.Revision/1000 < q.Last+dayMillis
	return reached > p.To && p.Last <= q.Last && (revisions.Long(p.Revision) || !nearClock)
}

// unmixed returns the histories of one name, unless they are mixed. For a time before the second
// history began, it returns those of the first.
func (r *Reader) unmixed(
	ctx context.Context,
	histories []*keyspaceHistory,
	m Moment,
) (earlier []*keyspaceHistory, _ error) {
	if err := r.checkUnmixed(ctx, histories...); err == nil || m.Time.IsZero() {
		return histories, err
	}
	for _, l := range histories {
		if pieces := slices.DeleteFunc(slices.Clone(l.pieces), m.precedes); len(pieces) > 0 {
			earlier = append(earlier, &keyspaceHistory{pieces})
		}
	}
	return earlier, r.checkUnmixed(ctx, earlier...)
}

// checkUnmixed looks for a second cluster history among the keyspace histories of one name, oldest
// first. A continuity check sees only the pieces of one chain, and would let a restore follow the
// longer history although the shorter one is the later.
func (r *Reader) checkUnmixed(ctx context.Context, histories ...*keyspaceHistory) error {
	var before []piece
	for _, l := range histories {
		pieces := l.history()
		if err := r.checkRevisions(ctx, l); err != nil {
			return err
		}
		if err := r.checkOverlaps(ctx, l); err != nil {
			return err
		}
		if len(pieces) == 0 {
			continue
		}

		// The ids of groups rise, and a revision that version 0.3 has restored is the time of the
		// restore in microseconds.
		for _, p := range before {
			const longestRestore = dayMillis
			restored, last := p.Revision/1000, pieces[len(pieces)-1]
			if last.Last < restored &&
				restored <= p.Last &&
				p.Last < restored+longestRestore &&
				last.Revision < p.Revision {
				return mixedError(p, last)
			}
		}
		before = append(before, pieces[0])
	}
	return nil
}

// checkOverlaps compares changes that overlap in the log but not in time. Clocks can cause that
// too, so only their commands decide.
func (r *Reader) checkOverlaps(ctx context.Context, l *keyspaceHistory) error {
	var furthest piece
	for _, p := range l.ofKind(kindChanges) {
		if p.From < furthest.To && (p.First > furthest.Last || furthest.First > p.Last) {
			end := min(p.To, furthest.To)
			one, err := r.lastParentHash(ctx, p, p.From, end)
			other, otherErr := r.lastParentHash(ctx, furthest, p.From, end)
			// a piece that cannot be read matters only to a replay that needs it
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

// lastParentHash returns the parent hash of the last command that a piece has after from, up to to.
func (r *Reader) lastParentHash(ctx context.Context, p piece, from, to flotilla.Index) (parentHash, error) {
	var last flotilla.Command
	err := r.readPieces(ctx, []piece{p}, func(_ extent, content io.Reader) error {
		return readChanges(content, func(c change) error {
			if from < c.Index && c.Index <= to {
				last = c.Command
			}
			return nil
		})
	})
	return parentHashOf(last), err
}
