package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// fallback searches for another way to restore a moment when a piece is damaged or unreadable. A
// chain (a base and the changes after it) can often be replaced by one from another base, or with
// overlapping changes.
//
// The target chain is chosen first, from all pieces, and every alternative is measured against it.
// Otherwise a keyspace whose last piece is damaged would seem to end before that piece, and one
// whose only base is damaged would be replaced by an earlier keyspace of its name.
type fallback struct {
	target chain
	moment Moment
	// usable has the pieces that are not known to be bad. bad has the others, and faults the errors
	// that reading them has given.
	usable keyspaceHistory
	bad    []piece
	faults []error
}

// replayWithFallback replays the chain target up to m. Where a piece is unusable, it tries other
// bases and overlapping changes of the history.
//
// If no chain reaches m, the error is a *pieceError, and the state is the furthest that can be
// recovered, or nil. If the error is errClock, the state is the one that the recorded times select.
func (r *Reader) replayWithFallback(
	ctx context.Context,
	history *keyspaceHistory,
	target chain,
	m Moment,
) (*State, error) {
	search := fallback{target: target, moment: m, usable: *history}
	for c, found := target, true; found; c, found = search.next() {
		times := newTimeline(history)
		// stopped says that the replay has met the moment. Otherwise it has run to the end of the
		// chain, which may be too early.
		s, stopped, err := r.replay(ctx, c, m, target.base.To, times)
		if f, ok := errors.AsType[*pieceError](err); ok {
			search.avoid(f)
			continue
		} else if err != nil {
			return nil, err
		}
		if !stopped && !search.reachesMoment(c, s) {
			return s, errors.Join(search.faults...)
		}

		s.Latest = !stopped && target.afterGap == nil && c.end.To >= target.end.To
		for _, f := range search.faults {
			s.Avoided = append(s.Avoided, fmt.Sprintf(
				"keyspace %s is complete without an object that cannot be used: %v",
				target.base.Name,
				f,
			))
		}
		if m.Time.IsZero() {
			return s, nil
		}

		err = r.checkTimes(ctx, history, c, s, times, m.Time)
		if err != nil && !errors.Is(err, errClock) {
			return nil, errors.Join(err, s.Close())
		}
		return s, err
	}
	return nil, errors.Join(search.faults...)
}

// avoid replaces the piece that has failed by its intact sections.
func (f *fallback) avoid(failure *pieceError) {
	others := slices.DeleteFunc(slices.Clone(f.usable.pieces), func(p piece) bool {
		return p.id() == failure.piece
	})
	f.usable.pieces = append(others, failure.intact...)
	f.bad = append(f.bad, failure.bad...)
	f.faults = append(f.faults, failure)
}

// next returns the chain from the newest usable base that has nothing later than the moment. No
// older base leads further.
func (f *fallback) next() (chain, bool) {
	reachedIndex := f.reachedIndex()
	for _, base := range slices.Backward(f.usable.ofKind(kindBase)) {
		// A base qualifies by its index, if the keyspace had reached that by the moment. Or it
		// qualifies by its own time or revision, if it lies within the target chain.
		if base.To <= reachedIndex || base.To <= f.target.end.To && !f.moment.precedes(base) {
			return f.usable.chainFrom(base), true
		}
	}
	return chain{}, false
}

// reachedIndex returns an index that the keyspace had reached by the moment.
func (f *fallback) reachedIndex() wire.Index {
	index := f.target.base.To
	for _, p := range f.target.changes {
		if f.moment.Time.IsZero() || p.Last > f.moment.Time.UnixMilli() {
			break
		}
		index = p.To
	}
	return index
}

// reachesMoment reports whether s, the state at the end of c, is the state at the moment.
func (f *fallback) reachesMoment(c chain, s *State) bool {
	switch m := f.moment; {
	case c.end.To >= f.target.end.To:
		return true
	case m.Time.IsZero():
		return m.Revision > 0 && s.Revision == m.Revision
	}
	// c ends early. That is harmless if the next command, in a bad piece, came after the moment.
	return c.end.To >= f.target.base.To && slices.ContainsFunc(f.bad, func(p piece) bool {
		return p.Kind == kindChanges && p.From <= c.end.To && c.end.To < p.To && f.moment.precedes(p)
	})
}

// historyOf returns the history that has the chain c.
func historyOf(histories []*keyspaceHistory, c chain) *keyspaceHistory {
	return histories[slices.IndexFunc(histories, func(history *keyspaceHistory) bool {
		return history.pieces[0].Group == c.base.Group
	})]
}
