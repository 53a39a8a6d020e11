package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// withoutMixed returns the histories of the names that are not mixed by a moment, and the error of
// each other name.
func (r *Reader) withoutMixed(
	ctx context.Context,
	histories []*keyspaceHistory,
	m Moment,
) (intact []*keyspaceHistory, faults map[string]error) {
	byName := map[string][]*keyspaceHistory{}
	faults = map[string]error{}
	for _, l := range histories {
		byName[l.pieces[0].Name] = append(byName[l.pieces[0].Name], l)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if some, err := r.unmixed(ctx, byName[name], m); err != nil {
			faults[name] = err
		} else {
			intact = append(intact, some...)
		}
	}
	return intact, faults
}

// checkEnds names the keyspaces whose last objects are lost, and those that are not known to be
// complete up to the moment.
func (p *plan) checkEnds() {
	var uncertain []string
	at, earliest := p.moment.Time, p.moment.Time
	for _, id := range slices.Sorted(maps.Keys(p.keyspaces)) {
		c := p.keyspaces[id].chain
		switch until, err := p.watermarks.completeUntil(c); {
		case c.afterGap != nil || !at.IsZero() && !at.After(until):
		case err != nil:
			p.addFault(id, fmt.Errorf("keyspace %s ends early: %w", c.base.Name, err))
		case !at.IsZero():
			uncertain = append(uncertain, c.base.Name)
			if until.Before(earliest) {
				earliest = until
			}
		}
	}

	if len(uncertain) > 0 {
		p.addWarning(0, "the backup of %s is known to be complete only up to %s: a later write may be missing",
			abbreviateNames(uncertain), formatTime(earliest.UnixMilli()))
	}
}

// mixedOrTruncated returns a result for each name that is mixed, and for each keyspace whose last
// objects are lost.
func (x *verification) mixedOrTruncated(
	ctx context.Context,
	histories []*keyspaceHistory,
	watermarks watermarks,
) (results []Verdict) {
	histories, faults := x.withoutMixed(ctx, histories, Moment{})
	for _, name := range slices.Sorted(maps.Keys(faults)) {
		results = append(results, Verdict{Span: Span{Name: name}, Err: faults[name]})
	}
	if x.latest {
		histories = x.current(histories)
	}

	for _, l := range histories {
		if c, found := l.newestChain(); found && c.afterGap == nil {
			if _, err := watermarks.completeUntil(c); err != nil {
				results = append(results, Verdict{
					Span: Span{Name: c.base.Name, Group: c.base.Group, ToRevision: c.end.Revision},
					Err:  err,
				})
			}
		}
	}
	return results
}

// mixtureSearch finds the names whose latest state a restore would refuse as mixed. It holds the
// histories of one name at a time.
type mixtureSearch struct {
	reader    *Reader
	histories []*keyspaceHistory
	names     []string
}

// add takes the histories in the order of a listing. Those of one name follow each other there,
// once their packs are sorted.
func (m *mixtureSearch) add(ctx context.Context, l *keyspaceHistory) {
	if len(m.histories) > 0 && m.histories[0].pieces[0].Name != l.pieces[0].Name {
		m.result(ctx)
	}
	m.histories = append(m.histories, &keyspaceHistory{slices.Clone(l.pieces)})
}

func (m *mixtureSearch) result(ctx context.Context) []string {
	slices.SortFunc(m.histories, compareHistories)
	if errors.Is(m.reader.checkUnmixed(ctx, m.histories...), ErrMixed) &&
		!slices.Contains(m.names, m.histories[0].pieces[0].Name) {
		m.names = append(m.names, m.histories[0].pieces[0].Name)
	}
	m.histories = nil
	return m.names
}
