package contents

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A moment before a keyspace's last base is not in the inventory. It needs the base before it, and
// the changes from there to a little beyond the moment. Those are its window. This file finds the
// window in a long folder without listing the other changes:
//  1. It lists the bases, which are few, and chooses one.
//  2. It lists the changes whose keys begin with the leading digits of the indexes from that base
//     to the next.
//  3. If those changes do not form a chain that passes the moment, it leaves out one more digit,
//     and lists ten times as many.
//
// The prefixes are only a guess, and nothing relies on them. A window counts only if its chain
// contains no hole from the base to beyond the moment. Otherwise the whole folder is listed.
//
// The numbers in keys are not padded, so a prefix also matches indexes with more digits. Those are
// later ones. The requests can therefore grow with the time since the moment, but hardly with the
// history before it.

// errNoWindow says that only a listing of the whole folder shows what a moment needs.
var errNoWindow = errors.New("the moment is in no window")

// listAround returns the histories of one name with all pieces that a restore to m needs. known are
// its histories by the inventory and the packs, oldest first. The error may be errNoWindow.
func (r *Reader) listAround(ctx context.Context, known []*History, m Moment) ([]*History, error) {
	found := slices.Clone(known)
	for i, history := range known {
		if history.beginsBefore(m) {
			continue
		}
		var err error
		found[i], err = r.addWindow(ctx, history, m)
		if err != nil {
			return nil, err
		}
		// ChooseChain would now consult the spans of the earlier histories, which must be whole.
		if found[i].isMissingBaseFor(m) {
			return nil, errNoWindow
		}
	}

	// Without the changes between a window and the last base, a history may seem mixed.
	if r.checkUnmixed(ctx, found...) != nil {
		return nil, errNoWindow
	}
	return found, nil
}

// addWindow returns the history together with the window of m. If there is no window, as for a
// keyspace that is younger than m, it adds all objects of the group.
func (r *Reader) addWindow(ctx context.Context, history *History, m Moment) (*History, error) {
	folder := path.Dir(history.Pieces[0].Key(r.TimelineID)) + "/"
	bases, err := r.ListPieces(ctx, []string{folder + records.KindNames[records.KindBase] + "-"})
	if err != nil {
		return nil, err
	}

	history = history.with(bases)
	base, next, found := history.basesAround(m)
	// A directory lists nothing for a part of a name.
	if found && len(bases) > 0 {
		for distance := max(next.To-base.To, 1); distance <= next.To; distance *= 10 {
			changes, err := r.ListPieces(ctx, changesPrefixes(folder, base.To, next.To, distance))
			if err != nil {
				return nil, err
			}
			history = history.with(changes)
			if c := history.ChainFrom(base); c.AfterGap == nil || c.passes(m) {
				return history, nil
			}
		}
	}

	all, err := r.ListPieces(ctx, []string{folder})
	return history.with(all), err
}

// basesAround returns the last base from which m is reached, and the base after it.
func (history *History) basesAround(m Moment) (base, next Piece, found bool) {
	bases := history.OfKind(records.KindBase)
	for i := len(bases) - 2; i >= 0; i-- {
		if m.isReachedFrom(bases[i]) {
			return bases[i], bases[i+1], true
		}
	}
	return Piece{}, Piece{}, false
}

// passes reports whether c contains all that a restore to m reads. For a time, that includes the
// commands in which readAhead looks for a wrong clock.
func (c *Chain) passes(m Moment) bool {
	first := slices.IndexFunc(c.Changes, m.precedes)
	if first < 0 || m.Time.IsZero() {
		return first >= 0
	}
	// Changes may have no command. Those that raise the revision have one.
	later := c.Changes[first:]
	written := slices.IndexFunc(later, func(p Piece) bool { return p.Revision > later[0].Revision })
	return written >= 0 && c.End.Last > later[written].Last+LookAhead
}

// changesPrefixes returns prefixes for the keys of all changes in a folder that begin at an index
// in [from, to]. A key begins with that index. Each prefix leaves out as many of its digits as
// distance has, which must be at least to-from. So two prefixes are enough, and each covers at most
// ten times that distance. Changes from 19,950 to 20,300 give "19" and "20".
func changesPrefixes(folder string, from, to, distance wire.Index) []string {
	var prefixes []string
	for _, index := range []wire.Index{from, to} {
		digits := strconv.FormatUint(uint64(index), 10)
		for rest := distance; rest > 0 && digits != ""; rest /= 10 {
			digits = digits[:len(digits)-1]
		}
		prefix := fmt.Sprintf("%s%s-%s", folder, records.KindNames[records.KindChanges], digits)
		if digits == "" {
			return []string{prefix}
		}
		prefixes = append(prefixes, prefix)
	}
	return slices.Compact(prefixes)
}

// with returns a copy of the history that also contains the listed objects.
func (history *History) with(listed []Piece) *History {
	pieces := slices.Clone(history.Pieces)
	has := map[string]bool{}
	for _, p := range pieces {
		has[p.Object.Key] = true
	}
	for _, p := range listed {
		if !has[p.Object.Key] {
			has[p.Object.Key] = true
			pieces = append(pieces, p)
		}
	}
	return &History{pieces}
}
