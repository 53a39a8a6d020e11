package contents

import (
	"cmp"
	"context"
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/server/backup/internal/records"
)

// A keyspace that lost its name below upgrade level 9 has no tenure. This file puts such owners in
// order, by precedence:
//  1. The older catalogs show between which two of them each lost the name. The retention keeps
//     those around each deletion.
//  2. Deletions that waited for the backup together go by the times in the catalog, which rise even
//     if the clock was set back.
//  3. The others go by the times at which their histories begin.

// traceWithoutTenures sets lostName in the former owners of a name. If a catalog that it needs is
// unusable, it sets none, and so leaves the order to the times.
func (a *Account) traceWithoutTenures(ctx context.Context, former []NameOwner) error {
	if err := a.ListOlderSnapshots(ctx); err != nil {
		return err
	}

	// The searches meet the same catalogs, so note what each says of all the owners.
	catalogs := a.UsableCatalogs()
	rows := map[int][]nameOwnerRow{}
	var failure error
	rowsIn := func(i int) []nameOwnerRow {
		if rows[i] == nil {
			c, err := a.Reader.ReadCatalog(ctx, catalogs[i])
			failure = cmp.Or(failure, err)
			for _, h := range former {
				rows[i] = append(rows[i], nameOwnerRowOf(c.View, h.HistoryID))
			}
		}
		return rows[i]
	}
	lostName, deletedAt := make([]int, len(former)), make([]int64, len(former))
	for h := range former {
		hasLostName := func(i int) bool { return rowsIn(i)[h].ownership == FormerOwner }
		lostName[h] = sort.Search(len(catalogs)-1, hasLostName)
		deletedAt[h] = rowsIn(lostName[h])[h].deletedAt
	}

	if IsPieceError(failure) {
		return nil
	}
	for h := range former {
		former[h].lostName = lostName[h]
	}
	orderWaitingDeletions(former, deletedAt)
	return failure
}

// nameOwnerRow is what one catalog says of an owner. deletedAt is 0 unless it awaits the backup
// there.
type nameOwnerRow struct {
	ownership ownership
	deletedAt int64
}

func nameOwnerRowOf(view *catalog.View, id records.HistoryID) nameOwnerRow {
	row := nameOwnerRow{ownership: OwnershipOf(view, id)}
	if view == nil {
		return row
	}
	if g, _ := view.FindGroup(id.Group); g.AwaitsBackup() {
		row.deletedAt = g.Until
	}
	return row
}

// orderWaitingDeletions lets the owners that waited for the backup in the same catalog exchange
// their beginnings, so that those are in the order of deletedAt. That slice holds an element for
// each owner.
func orderWaitingDeletions(owners []NameOwner, deletedAt []int64) {
	byCatalog := map[int][]int{}
	for h := range owners {
		if deletedAt[h] != 0 {
			byCatalog[owners[h].lostName] = append(byCatalog[owners[h].lostName], h)
		}
	}
	for _, waiting := range byCatalog {
		var beginnings []int64
		for _, h := range waiting {
			beginnings = append(beginnings, owners[h].began)
		}
		slices.Sort(beginnings)
		slices.SortStableFunc(waiting, func(a, b int) int { return cmp.Compare(deletedAt[a], deletedAt[b]) })
		for i, h := range waiting {
			owners[h].began = beginnings[i] + int64(i) // The addition breaks ties.
		}
	}
}
