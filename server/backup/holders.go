package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"flotilla/catalog"
	"flotilla/internal/recovery"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A name passes from one group to another when its keyspace is restored in place, or is deleted and
// created again. Those groups are its holders, and this file puts them in order. Their ids do not:
// the successor of a restore gets its id when the restore begins, and its name only at the end, so
// it may replace a keyspace that was created meanwhile. The order comes from, by precedence:
//  1. The newest saved catalog, which says who has the name, who has lost it, and who has yet to
//     get it.
//  2. The older catalogs, which show in which order the former holders have lost it. The retention
//     keeps those around each deletion.
//  3. The times at which the histories begin. They decide between two saved catalogs, and for a
//     reader without the private key. But deletions that have waited for the backup together go by
//     the times in the catalog, which rise even if the clock was set back.

// maxTraced is how many of the last former holders of a name are looked up in the older catalogs.
// It bounds the downloads for a name that is deleted and created all day.
const maxTraced = 16

// standing says how a history relates to its name in a catalog. The values are in the order of
// time.
type standing int

const (
	formerHolder standing = iota
	presentHolder
	// laterHolder has got the name after the catalog was saved.
	laterHolder
)

// standingOf returns the standing of a history in view. Without a view, all stand alike.
func standingOf(view *catalog.View, id records.HistoryID) standing {
	if view == nil || isDeleted(view, id.Group) {
		return formerHolder
	}
	g, known := view.FindGroup(id.Group)
	switch {
	case known && g.Name == id.Name:
		return presentHolder
	case !known || recovery.AwaitsName(view, id.Group):
		return laterHolder
	}
	return formerHolder
}

// began returns the earliest time at which the history shows its group with the name. A history
// from the inventory may have begun earlier.
func (history *keyspaceHistory) began() int64 {
	began := int64(math.MaxInt64)
	for _, p := range history.pieces {
		began = min(began, p.First)
	}
	return began
}

// holder is what decides the place of a history among those of its name.
type holder struct {
	records.HistoryID
	standing standing
	// lostName counts the saved catalogs before the first in which the group has lost the name. It
	// is 0 unless the holder was traced.
	lostName int
	began    int64
}

func holderOf(view *catalog.View, history *keyspaceHistory) holder {
	return holder{HistoryID: history.id(), standing: standingOf(view, history.id()), began: history.began()}
}

// compareHolders orders holders by name, and then oldest first.
func compareHolders(a, b holder) int {
	return cmp.Or(
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.standing, b.standing),
		cmp.Compare(a.lostName, b.lostName),
		cmp.Compare(a.began, b.began),
		cmp.Compare(a.Group, b.Group),
	)
}

// sortByHolder sorts histories by name, and then in the order in which they have had it.
func (a *account) sortByHolder(ctx context.Context, histories []*keyspaceHistory) error {
	var holders []holder
	for _, history := range histories {
		holders = append(holders, holderOf(a.newest.View, history))
	}
	if err := a.sortHolders(ctx, holders); err != nil {
		return err
	}

	place := map[records.HistoryID]int{}
	for i, h := range holders {
		place[h.HistoryID] = i
	}
	slices.SortFunc(histories, func(a, b *keyspaceHistory) int { return cmp.Compare(place[a.id()], place[b.id()]) })
	return nil
}

// sortHolders sorts holders by name, and then oldest first.
func (a *account) sortHolders(ctx context.Context, holders []holder) error {
	slices.SortFunc(holders, compareHolders)
	if !a.needsFormerHolders(holders) {
		return nil
	}
	err := a.traceFormerHolders(ctx, holders)
	slices.SortFunc(holders, compareHolders)
	return err
}

// needsFormerHolders reports whether the answer may depend on the order of the former ones among
// the sorted holders. That takes a question about one name, whose present holder does not settle
// it.
func (a *account) needsFormerHolders(holders []holder) bool {
	isAboutOneName := len(a.names) == 1 && a.names[0] != ""
	if !isAboutOneName || a.newest.View == nil || len(holders) < 2 || holders[1].standing != formerHolder {
		return false
	}
	last := holders[len(holders)-1]
	isLatest := a.moment == Moment{} && a.need == newestState
	isOfLast := !a.moment.Time.IsZero() && last.began <= a.moment.Time.UnixMilli()
	return last.standing == formerHolder || !(isLatest || isOfLast)
}

// traceFormerHolders sets lostName in the last former ones among the sorted holders of a name. If
// a catalog that it needs is unusable, it sets none, and so leaves the order to the times.
func (a *account) traceFormerHolders(ctx context.Context, holders []holder) error {
	if err := a.listOlderSnapshots(ctx); err != nil {
		return err
	}
	end := sort.Search(len(holders), func(i int) bool { return holders[i].standing != formerHolder })
	former := holders[max(end-maxTraced, 0):end]

	// The searches meet the same catalogs, so note what each says of all the holders.
	catalogs := a.catalogs[:len(a.catalogs)-len(a.skipped)]
	rows := map[int][]holderRow{}
	var failure error
	rowsIn := func(i int) []holderRow {
		if rows[i] == nil {
			c, err := a.readCatalog(ctx, catalogs[i])
			failure = cmp.Or(failure, err)
			for _, h := range former {
				rows[i] = append(rows[i], holderRowOf(c.View, h.HistoryID))
			}
		}
		return rows[i]
	}
	lostName, deletedAt := make([]int, len(former)), make([]int64, len(former))
	for h := range former {
		hasLostName := func(i int) bool { return rowsIn(i)[h].standing == formerHolder }
		lostName[h] = sort.Search(len(catalogs)-1, hasLostName)
		deletedAt[h] = rowsIn(lostName[h])[h].deletedAt
	}

	if isPieceError(failure) {
		return nil
	}
	for h := range former {
		former[h].lostName = lostName[h]
	}
	orderWaitingDeletions(former, deletedAt)
	return failure
}

// holderRow is what one catalog says of a holder. deletedAt is 0 unless it awaits the backup there.
type holderRow struct {
	standing  standing
	deletedAt int64
}

func holderRowOf(view *catalog.View, id records.HistoryID) holderRow {
	row := holderRow{standing: standingOf(view, id)}
	if view == nil {
		return row
	}
	if g, _ := view.FindGroup(id.Group); g.AwaitsBackup() {
		row.deletedAt = g.Until
	}
	return row
}

// orderWaitingDeletions lets the holders that have waited for the backup in the same catalog
// exchange their beginnings, so that those are in the order of deletedAt. That has an element for
// each holder.
func orderWaitingDeletions(holders []holder, deletedAt []int64) {
	byCatalog := map[int][]int{}
	for h := range holders {
		if deletedAt[h] != 0 {
			byCatalog[holders[h].lostName] = append(byCatalog[holders[h].lostName], h)
		}
	}
	for _, waiting := range byCatalog {
		var beginnings []int64
		for _, h := range waiting {
			beginnings = append(beginnings, holders[h].began)
		}
		slices.Sort(beginnings)
		slices.SortStableFunc(waiting, func(a, b int) int { return cmp.Compare(deletedAt[a], deletedAt[b]) })
		for i, h := range waiting {
			holders[h].began = beginnings[i] + int64(i) // The addition breaks ties.
		}
	}
}

// lostSuccessor returns the group that has a name in the saved catalog, if the backup has no base
// of it, and no later holder has one either. Otherwise it returns 0. histories are those of the
// name.
func (a *account) lostSuccessor(histories []*keyspaceHistory) (successor wire.GroupID, _ error) {
	// A single keyspace can be restored without a catalog.
	if isPieceError(a.noCatalog) || errors.Is(a.noCatalog, errNoCatalog) {
		return successor, nil
	} else if a.noCatalog != nil {
		return successor, a.noCatalog
	}

	for _, history := range slices.Backward(histories) {
		if len(history.ofKind(records.KindBase)) == 0 {
			continue
		}
		if id := history.id(); standingOf(a.newest.View, id) == formerHolder {
			successor, _ = a.newest.Keyspace(id.Name)
		}
		break
	}
	return successor, nil
}

// checkNoLaterHolderInEarlierLife fails if history is that of a deleted keyspace which has waited
// for the backup into this life, and an earlier life seems to have a later holder of its name. The
// deletion of that holder may have ended first, and then this life has nothing of it.
func (a *account) checkNoLaterHolderInEarlierLife(ctx context.Context, history *keyspaceHistory, revision int64) error {
	// The base of a waiting deletion ends at that deletion (baseOf), and so before its life began.
	bases := history.ofKind(records.KindBase)
	if len(bases) == 0 || bases[0].Last >= a.life.began || standingOf(a.newest.View, history.id()) != formerHolder {
		return nil
	}
	// The catalog rounds the time of a deletion up to a second.
	deletedAfter := timeAt(bases[0].Last).Add(-time.Second)
	id := history.id()
	orTakeThisOne := fmt.Sprintf("--revision %d gives group %d of this life", revision, id.Group)

	lives, err := a.lineage(ctx)
	if err != nil {
		return fmt.Errorf("an earlier life may have a later keyspace %s: %w; %s", id.Name, err, orTakeThisOne)
	}
	for _, life := range lives[1:] {
		last, found, err := a.lastWrittenIn(ctx, []wire.ClusterID{life}, id.Name)
		if err != nil {
			return fmt.Errorf("life %s may have a later keyspace %s: %w; %s", life, id.Name, err, orTakeThisOne)
		}
		if found && last.Group != id.Group && last.Time.After(deletedAfter) {
			return fmt.Errorf("%w: by the clocks, the last keyspace %s is group %d, which ends in an earlier life at %s; "+
				"--life %s gives it, and %s",
				ErrNoMoment, id.Name, last.Group, formatTime(last.Time.UnixMilli()), last.Life, orTakeThisOne)
		}
	}
	return nil
}
