package read

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// verifyHistory returns a verdict for each chain of a history. Changes without any base give one
// failed verdict.
func (x *Verification) verifyHistory(ctx context.Context, history *contents.History) (results []Verdict) {
	chains, spans := history.Chains(), history.Spans()
	// If there is no chain, err is the error that a restore would report.
	_, err := contents.ChooseChain([]*contents.History{history}, contents.Moment{})
	if len(chains) == 0 && len(history.OfKind(records.KindChanges)) > 0 {
		return []Verdict{{Name: history.Pieces[0].Name, Group: history.Pieces[0].Group, Err: err}}
	}
	for i, c := range chains {
		v := Verdict{Span: spans[i], End: c.End.To}
		v.Err = x.verifyChain(ctx, history, c, &v)
		// AfterGap is the first piece beyond a gap at the end of the chain. If it is a base, the
		// backup was only interrupted. If it contains changes, objects were lost, because changes
		// are uploaded only where they continue an earlier piece.
		if v.Err == nil && c.AfterGap != nil && c.AfterGap.Kind == records.KindChanges {
			v.Err = c.GapError()
		}
		results = append(results, v)
	}
	return results
}

// checkpoint is an index at which the replayed state is compared with a base, or with the running
// keyspace if base is nil.
type checkpoint struct {
	index flotilla.Index
	base  *contents.Piece
}

// checkpointsOf returns the checkpoints of the chain c, ordered by index.
func checkpointsOf(
	history *contents.History,
	c contents.Chain,
	live map[wire.GroupID]flotilla.StateHash,
) (points []checkpoint) {
	inChain := func(i flotilla.Index) bool { return c.Base.To <= i && i <= c.End.To }
	for _, base := range history.OfKind(records.KindBase) {
		if base.Extent != c.Base.Extent && inChain(base.To) {
			points = append(points, checkpoint{base.To, &base})
		}
	}

	// Also compare with the running keyspace if its index is within the chain. If this is the last
	// chain (AfterGap is nil), try an index beyond its end too, because the entries in between may
	// not have changed the state.
	running, known := live[c.Base.Group]
	afterLastChain := c.AfterGap == nil && running.Index > c.End.To
	if known && (inChain(running.Index) || afterLastChain) {
		points = append(points, checkpoint{index: running.Index})
	}

	slices.SortStableFunc(points, func(a, b checkpoint) int { return cmp.Compare(a.index, b.index) })
	return points
}

// verifyChain replays the chain c, compares the state at each checkpoint, and records the
// comparisons in v.
func (x *Verification) verifyChain(ctx context.Context, history *contents.History, c contents.Chain, v *Verdict) error {
	running := x.live[c.Base.Group]
	points := checkpointsOf(history, c, x.live)
	s, err := x.replayer.loadBase(ctx, c.Base)
	if err != nil {
		return err
	}
	defer s.Close()

	// compareBefore compares the state with all checkpoints below index, and removes them
	// from points.
	compareBefore := func(index flotilla.Index) error {
		for ; len(points) > 0 && points[0].index < index; points = points[1:] {
			if err := x.compare(ctx, s, points[0], running.Sum, c.End.To, v); err != nil {
				return err
			}
		}
		return nil
	}
	// Collect the times of the history, to find out whether a clock was wrong.
	times := contents.NewTimeOrder(history)
	times.ConsumePieces(c.Base.To, contents.CommandsUnread)
	err = x.replayer.advance(ctx, s, c.Changes, func(next records.Change) (bool, error) {
		times.AddCommand(next)
		return true, compareBefore(next.Index)
	})
	if err != nil {
		return err
	}
	times.ConsumePieces(c.End.To, contents.CommandsSeen)
	v.Clock = times.Describe(c.Base.To, c.End.To)
	// Compare the final state with all remaining checkpoints.
	return compareBefore(wire.MaxNumber)
}

// compare checks the replayed state s against the checkpoint p. running is the hash of the running
// keyspace, and end is the last index of the chain. If the running keyspace is beyond end, a
// different hash is no error.
func (x *Verification) compare(
	ctx context.Context,
	s *State,
	p checkpoint,
	running [32]byte,
	end flotilla.Index,
	v *Verdict,
) error {
	got, err := s.Sum()
	if err != nil {
		return err
	}
	if p.base == nil {
		v.Live = got == running
		if !v.Live && p.index <= end {
			return fmt.Errorf("%w: of the backup and of the running keyspace, at revision %d",
				contents.ErrDiffers, s.Revision)
		}
		return nil
	}

	// Load the base in place of the replayed state. That gives its hash, and the replay continues
	// from it.
	if err := x.replayer.rebase(ctx, s, *p.base); err != nil {
		return err
	}
	want, err := s.Sum()
	if err == nil && got != want {
		err = fmt.Errorf("%w: of the changes up to revision %d and of %s",
			contents.ErrDiffers, s.Revision, p.base.Object.Key)
	}
	if err == nil {
		v.Compared++
	}
	return err
}
