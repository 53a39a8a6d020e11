package read

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// fallback searches for another way to restore a keyspace when a part of its backup is damaged or
// unreadable.
//
// The target chain is chosen first, from all pieces. If one of its pieces turns out to be bad,
// avoid takes that piece out, and next builds a chain from the remaining ones. That often works,
// because there are several bases, and changes may overlap.
//
// An alternative chain is accepted only if it gives the state that the target chain would have
// given (reachesMoment). Without that rule, a keyspace whose last piece is damaged would silently
// be restored without its last writes. And if its only base were damaged, an earlier keyspace of
// the same name would be restored in its place.
type fallback struct {
	target contents.Chain
	moment contents.Moment
	// usable holds the pieces that are not known to be bad, and bad the others. faults holds the
	// errors from reading the bad ones.
	usable contents.History
	bad    []contents.Piece
	faults []error
}

// replayWithFallback replays the chain target up to the moment m. Where a piece is unusable, it
// tries other bases and overlapping changes of the history.
//
// Two errors come with a state, which the caller must close:
//   - A *PieceError means that no chain reaches m. The state is the furthest that can be recovered,
//     or nil if there is none.
//   - ErrClock means that the times recorded in the backup are in doubt. The state is the one that
//     those times select, which may not be the one at m.
func (r *Replayer) replayWithFallback(
	ctx context.Context,
	history *contents.History,
	target contents.Chain,
	m contents.Moment,
) (*State, error) {
	search := fallback{target: target, moment: m, usable: *history}
	for c, found := target, true; found; c, found = search.next() {
		// times collects the recorded times during the replay, for checkTimes below.
		times := contents.NewTimeOrder(history)
		// stopped says that the replay ended at a command that lies after the moment. Otherwise it
		// ran to the end of the chain, which may be before the moment.
		s, stopped, err := r.replay(ctx, c, m, target.Base.To, times)
		if f, ok := errors.AsType[*contents.PieceError](err); ok {
			search.avoid(f)
			continue
		} else if err != nil {
			return nil, err
		}
		if !stopped && !search.reachesMoment(c, s) {
			return s, errors.Join(search.faults...)
		}

		// Latest says that the backup contains no later state. That is so if the replay reached the
		// end of the target chain, and no piece lies beyond a gap after that chain.
		s.Latest = !stopped && target.AfterGap == nil && c.End.To >= target.End.To
		s.Avoided = search.avoided()
		if m.Time.IsZero() {
			return s, nil
		}

		err = r.checkTimes(ctx, history, c, s, times, m.Time)
		if err == nil {
			err = r.checkMillisecond(ctx, history, c, s, m.Time)
		}
		if err != nil && !errors.Is(err, ErrClock) {
			return nil, errors.Join(err, s.Close())
		}
		return s, err
	}
	return nil, errors.Join(search.faults...)
}

// avoid removes the piece that failed from the usable ones. If parts of that piece are intact, they
// become usable pieces of their own.
func (f *fallback) avoid(failure *contents.PieceError) {
	others := slices.DeleteFunc(slices.Clone(f.usable.Pieces), func(p contents.Piece) bool {
		return p.ID() == failure.Piece
	})
	f.usable.Pieces = append(others, failure.Intact...)
	f.bad = append(f.bad, failure.Bad...)
	f.faults = append(f.faults, failure)
}

// avoided returns a sentence for each fault that the search worked around.
func (f *fallback) avoided() (notes []string) {
	for _, fault := range f.faults {
		notes = append(notes, fmt.Sprintf("keyspace %s is complete without an object that cannot be used: %v",
			f.target.Base.Name, fault))
	}
	return notes
}

// next returns the chain that begins at the newest usable base that is not later than the moment.
// It returns false if there is no such base. Older bases need not be tried, because a chain from
// one of them would end no later.
func (f *fallback) next() (contents.Chain, bool) {
	reachedIndex := f.reachedIndex()
	for _, base := range slices.Backward(f.usable.OfKind(records.KindBase)) {
		// There are two proofs that a base is not later than the moment. Either the keyspace had
		// already reached the base's index by the moment. Or the base's own time or revision is not
		// after the moment, and the base lies within the target chain.
		if base.To <= reachedIndex || (base.To <= f.target.End.To && !base.IsAfter(f.moment)) {
			return f.usable.ChainFrom(base), true
		}
	}
	return contents.Chain{}, false
}

// reachedIndex returns a log index that the keyspace had certainly reached by the moment. It is the
// end of the last piece of the target chain that was complete by the moment's time. For a moment
// without a time it is the index of the target's base.
func (f *fallback) reachedIndex() wire.Index {
	index := f.target.Base.To
	for _, p := range f.target.Changes {
		if f.moment.Time.IsZero() || p.Last > f.moment.Time.UnixMilli() {
			break
		}
		index = p.To
	}
	return index
}

// reachesMoment reports whether s, the state at the end of c, is the state at the moment. That is
// always so if c reaches as far as the target chain. A shorter chain suffices for a revision if it
// ends exactly there, and never for the latest state.
func (f *fallback) reachesMoment(c contents.Chain, s *State) bool {
	switch m := f.moment; {
	case c.End.To >= f.target.End.To:
		return true
	case m.Time.IsZero():
		return m.Revision > 0 && s.Revision == m.Revision
	}
	// The moment is a time, and c ends before the target chain does. That is harmless if the first
	// command after c came after the moment. That command is in a bad piece, whose time First is
	// still known. c must also have reached the target's base, since the moment is not before that
	// base.
	return c.End.To >= f.target.Base.To && slices.ContainsFunc(f.bad, func(p contents.Piece) bool {
		return p.Kind == records.KindChanges && p.From <= c.End.To && c.End.To < p.To && p.IsAfter(f.moment)
	})
}

// historyOf returns the one of histories to which the chain c belongs. Each history belongs to one
// group.
func historyOf(histories []*contents.History, c contents.Chain) *contents.History {
	return histories[slices.IndexFunc(histories, func(history *contents.History) bool {
		return history.Pieces[0].Group == c.Base.Group
	})]
}
