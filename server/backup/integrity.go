package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// withoutMixed sets aside the names for which the folder mixes two cluster histories up to the
// moment m (see ErrMixed). It returns the histories of all other names, and an error for each name
// that it has set aside.
func (r *Reader) withoutMixed(
	ctx context.Context,
	histories []*keyspaceHistory,
	m Moment,
) (intact []*keyspaceHistory, faults map[string]error) {
	byName := map[string][]*keyspaceHistory{}
	faults = map[string]error{}
	for _, history := range histories {
		byName[history.pieces[0].Name] = append(byName[history.pieces[0].Name], history)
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

// checkEnds compares the end of each keyspace with its watermark, which says how far it was
// shipped. It adds a fault for a keyspace whose last objects are lost, and one warning for all that
// are not known to be complete up to the moment.
func (p *plan) checkEnds() {
	var uncertain []string
	// at is zero for the latest state. earliest becomes the time up to which all keyspaces are
	// complete.
	at, earliest := p.moment.Time, p.moment.Time
	for _, id := range slices.Sorted(maps.Keys(p.keyspaces)) {
		c := p.keyspaces[id].chain
		switch until, err := p.watermarks.completeUntil(c); {
		case c.afterGap != nil || !at.IsZero() && !at.After(until):
			// Nothing to add: either the chain ends at a gap and not at the keyspace's end, or it
			// is known to be complete up to the moment.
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
func (v *verification) mixedOrTruncated(
	ctx context.Context,
	histories []*keyspaceHistory,
	watermarks watermarks,
) (results []Verdict) {
	histories, faults := v.withoutMixed(ctx, histories, Moment{})
	for _, name := range slices.Sorted(maps.Keys(faults)) {
		results = append(results, Verdict{Span: Span{Name: name}, Err: faults[name]})
	}
	if v.latest {
		histories = v.current(histories)
	}

	for _, history := range histories {
		if c, found := history.newestChain(); found && c.afterGap == nil {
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

// add takes the next history of a listing. Once the packs are sorted, a listing has the histories
// of one name next to each other.
func (m *mixtureSearch) add(ctx context.Context, history *keyspaceHistory) {
	if len(m.histories) > 0 && m.histories[0].pieces[0].Name != history.pieces[0].Name {
		m.result(ctx)
	}
	m.histories = append(m.histories, &keyspaceHistory{slices.Clone(history.pieces)})
}

// result checks the histories that are held, and returns all mixed names found so far.
func (m *mixtureSearch) result(ctx context.Context) []string {
	slices.SortFunc(m.histories, compareHistories)
	if errors.Is(m.reader.checkUnmixed(ctx, m.histories...), ErrMixed) &&
		!slices.Contains(m.names, m.histories[0].pieces[0].Name) {
		m.names = append(m.names, m.histories[0].pieces[0].Name)
	}
	m.histories = nil
	return m.names
}
