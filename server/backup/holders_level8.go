package backup

import (
	"cmp"
	"context"
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/server/backup/internal/records"
)

// A keyspace that has lost its name below upgrade level 9 has no tenure. This file puts such
// holders in order, by precedence:
//  1. The older catalogs show between which two of them each has lost the name. The retention keeps
//     those around each deletion.
//  2. Deletions that have waited for the backup together go by the times in the catalog, which rise
//     even if the clock was set back.
//  3. The others go by the times at which their histories begin.

// traceWithoutTenures sets lostName in the former holders of a name. If a catalog that it needs is
// unusable, it sets none, and so leaves the order to the times.
func (a *account) traceWithoutTenures(ctx context.Context, former []holder) error {
	if err := a.listOlderSnapshots(ctx); err != nil {
		return err
	}

	// The searches meet the same catalogs, so note what each says of all the holders.
	catalogs := a.usableCatalogs()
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
