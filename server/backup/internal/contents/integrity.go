package contents

import (
	"context"
	"errors"
	"maps"
	"slices"
)

// This file finds two defects of a backup that the checksums of its objects cannot show:
//
//   - A keyspace's name is mixed if two different clusters uploaded data for it into the same
//     folder of the bucket (ErrMixed).
//   - A keyspace is truncated if its last objects are lost. The rest then looks like an intact,
//     older backup. Only the keyspace's watermark reveals the loss: it is stored separately, and
//     says how far the keyspace was uploaded.

// DropMixedNames finds the names that are mixed at or before the moment m. It returns an error for
// each of those names, and the histories of all other names.
func (r *Reader) DropMixedNames(
	ctx context.Context,
	histories []*History,
	m Moment,
) (intact []*History, faults map[string]error) {
	byName := map[string][]*History{}
	faults = map[string]error{}
	for _, history := range histories {
		byName[history.Pieces[0].Name] = append(byName[history.Pieces[0].Name], history)
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if some, err := r.UnmixedUpTo(ctx, byName[name], m); err != nil {
			faults[name] = err
		} else {
			intact = append(intact, some...)
		}
	}
	return intact, faults
}

// LostEnd returns an error if the history's newest chain has no gap, but ends before its watermark.
func (a *Account) LostEnd(history *History) error {
	c, found := history.NewestChain()
	if !found || c.AfterGap != nil {
		return nil
	}
	_, err := a.CompleteUntil(c)
	return err
}

// MixtureSearch finds the mixed names while the folder is being listed. It holds the histories of
// only one name at a time. names collects the mixed names that it found.
type MixtureSearch struct {
	Reader    *Reader
	histories []*History
	names     []string
}

// Add takes the next history of the listing. When a new name begins, it checks the histories of the
// previous name.
//
// That needs the histories of one name to be adjacent in the listing. They are adjacent once all
// packs have been split into the keyspaces' own folders.
func (m *MixtureSearch) Add(ctx context.Context, history *History) {
	if len(m.histories) > 0 && m.histories[0].Pieces[0].Name != history.Pieces[0].Name {
		m.Result(ctx)
	}
	m.histories = append(m.histories, &History{slices.Clone(history.Pieces)})
}

// Result checks and then drops the histories that m holds. It returns all mixed names found so far.
func (m *MixtureSearch) Result(ctx context.Context) []string {
	if errors.Is(m.Reader.checkUnmixed(ctx, m.histories...), ErrMixed) &&
		!slices.Contains(m.names, m.histories[0].Pieces[0].Name) {
		m.names = append(m.names, m.histories[0].Pieces[0].Name)
	}
	m.histories = nil
	return m.names
}
