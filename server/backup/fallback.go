package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// fallback finds another way to restore a moment that avoids pieces that cannot be used.
//
// The target chain is fixed first, from all pieces. Otherwise a keyspace whose last piece is damaged would seem to end before it, and one
// whose only base is damaged would give way to an earlier keyspace of its name.
type fallback struct {
	target chain
	moment Moment
	// left has the pieces that are not known to be bad.
	left   keyspaceHistory
	bad    []piece
	faults []error
}

// follow returns the state to which the chain target of l leads at m, by other bases and overlapping changes where it must. If no way
// leads that far, the error is a *fault. The state is then the furthest that can be recovered, or nil.
func (r *Reader) follow(ctx context.Context, l *keyspaceHistory, target chain, m Moment) (*State, error) {
	d := fallback{target: target, moment: m, left: *l}
	for c, found := target, true; found; c, found = d.next() {
		s, stopped, err := r.replay(ctx, c, m, target.base.To)
		if f, ok := errors.AsType[*fault](err); ok {
			d.avoid(f)
			continue
		} else if err != nil {
			return nil, err
		}
		if !stopped && !d.arrives(c, s) {
			return s, errors.Join(d.faults...)
		}
		s.Latest = !stopped && target.beyond == nil && c.end.To >= target.end.To
		for _, f := range d.faults {
			s.Avoided = append(s.Avoided, fmt.Sprintf("keyspace %s is whole without an object that cannot be used: %v", target.base.Name, f))
		}
		return s, nil
	}
	return nil, errors.Join(d.faults...)
}

// avoid replaces a piece by its intact sections.
func (d *fallback) avoid(f *fault) {
	others := slices.DeleteFunc(slices.Clone(d.left.pieces), func(p piece) bool { return p.id() == f.piece })
	d.left.pieces, d.bad, d.faults = append(others, f.intact...), append(d.bad, f.bad...), append(d.faults, f)
}

// next returns the chain from the newest base that is left and has nothing later than the moment. No older base leads further.
func (d *fallback) next() (chain, bool) {
	passed := d.passed()
	for _, base := range slices.Backward(d.left.ofKind(kindBase)) {
		if base.To <= passed || base.To <= d.target.end.To && !d.moment.precedes(base) {
			return d.left.chainFrom(base), true
		}
	}
	return chain{}, false
}

// passed returns an index that the keyspace had reached by the moment.
func (d *fallback) passed() wire.Index {
	index := d.target.base.To
	for _, p := range d.target.changes {
		if d.moment.Time.IsZero() || p.Last > d.moment.Time.UnixMilli() {
			break
		}
		index = p.To
	}
	return index
}

// arrives reports whether s, which is the state at the end of c, is that of the moment.
func (d *fallback) arrives(c chain, s *State) bool {
	switch m := d.moment; {
	case c.end.To >= d.target.end.To:
		return true
	case m.Time.IsZero():
		return m.Revision > 0 && s.Revision == m.Revision
	}
	return c.end.To >= d.target.base.To && slices.ContainsFunc(d.bad, func(p piece) bool { // the next command came after the moment
		return p.Kind == kindChanges && p.From <= c.end.To && c.end.To < p.To && d.moment.precedes(p)
	})
}

// historyOf returns the history that has the chain c.
func historyOf(histories []*keyspaceHistory, c chain) *keyspaceHistory {
	return histories[slices.IndexFunc(histories, func(l *keyspaceHistory) bool { return l.pieces[0].Group == c.base.Group })]
}
