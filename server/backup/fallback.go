package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// fallback finds another chain to restore a moment that avoids pieces that cannot be used.
//
// The target chain is fixed first, from all pieces. Otherwise a keyspace whose last piece is
// damaged would seem to end before it, and one whose only base is damaged would be replaced by an
// earlier keyspace of its name.
type fallback struct {
	target chain
	moment Moment
	// usable has the pieces that are not known to be bad.
	usable keyspaceHistory
	bad    []piece
	faults []error
}

// replayWithFallback returns the state to which the chain target of l leads at m, by other bases
// and overlapping changes where it must. If no chain leads that far, the error is a *pieceError.
// The state is then the furthest that can be recovered, or nil. With errClock it is the one that
// the times lead to as they are.
func (r *Reader) replayWithFallback(ctx context.Context, l *keyspaceHistory, target chain, m Moment) (*State, error) {
	d := fallback{target: target, moment: m, usable: *l}
	for c, found := target, true; found; c, found = d.next() {
		times := newTimeline(l)
		s, stopped, err := r.replay(ctx, c, m, target.base.To, times)
		if f, ok := errors.AsType[*pieceError](err); ok {
			d.avoid(f)
			continue
		} else if err != nil {
			return nil, err
		}
		if !stopped && !d.reachesMoment(c, s) {
			return s, errors.Join(d.faults...)
		}

		s.Latest = !stopped && target.afterGap == nil && c.end.To >= target.end.To
		for _, f := range d.faults {
			s.Avoided = append(s.Avoided, fmt.Sprintf(
				"keyspace %s is complete without an object that cannot be used: %v",
				target.base.Name,
				f,
			))
		}
		if m.Time.IsZero() {
			return s, nil
		}

		err = r.checkTimes(ctx, l, c, s, times, m.Time)
		if err != nil && !errors.Is(err, errClock) {
			return nil, errors.Join(err, s.Close())
		}
		return s, err
	}
	return nil, errors.Join(d.faults...)
}

// avoid replaces a piece by its intact sections.
func (d *fallback) avoid(f *pieceError) {
	others := slices.DeleteFunc(slices.Clone(d.usable.pieces), func(p piece) bool {
		return p.id() == f.piece
	})
	d.usable.pieces = append(others, f.intact...)
	d.bad = append(d.bad, f.bad...)
	d.faults = append(d.faults, f)
}

// next returns the chain from the newest base that is left and has nothing later than the moment.
// No older base leads further.
func (d *fallback) next() (chain, bool) {
	reachedIndex := d.reachedIndex()
	for _, base := range slices.Backward(d.usable.ofKind(kindBase)) {
		if base.To <= reachedIndex || base.To <= d.target.end.To && !d.moment.precedes(base) {
			return d.usable.chainFrom(base), true
		}
	}
	return chain{}, false
}

// reachedIndex returns an index that the keyspace had reached by the moment.
func (d *fallback) reachedIndex() wire.Index {
	index := d.target.base.To
	for _, p := range d.target.changes {
		if d.moment.Time.IsZero() || p.Last > d.moment.Time.UnixMilli() {
			break
		}
		index = p.To
	}
	return index
}

// reachesMoment reports whether s, which is the state at the end of c, is that of the moment.
func (d *fallback) reachesMoment(c chain, s *State) bool {
	switch m := d.moment; {
	case c.end.To >= d.target.end.To:
		return true
	case m.Time.IsZero():
		return m.Revision > 0 && s.Revision == m.Revision
	}
	// the next command came after the moment
	return c.end.To >= d.target.base.To && slices.ContainsFunc(d.bad, func(p piece) bool {
		return p.Kind == kindChanges && p.From <= c.end.To && c.end.To < p.To && d.moment.precedes(p)
	})
}

// historyOf returns the history that has the chain c.
func historyOf(histories []*keyspaceHistory, c chain) *keyspaceHistory {
	return histories[slices.IndexFunc(histories, func(l *keyspaceHistory) bool {
		return l.pieces[0].Group == c.base.Group
	})]
}
