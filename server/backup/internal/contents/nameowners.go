package contents

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sort"

	"flotilla/catalog"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A name passes from one group to another when its keyspace is restored in place, or is deleted and
// created again. Those groups are its owners, and this file puts them in order. Their ids do not:
// the successor of a restore gets its id when the restore begins, and its name only at the end, so
// it may replace a keyspace that was created meanwhile. The order comes from, by precedence:
//  1. The newest saved catalog, which says which group owns the name, which ones lost it, and which
//     ones do not own it yet.
//  2. The last saved row of each former owner, which records its catalog.Tenure (see tenures.go).
//  3. The times at which the histories begin, for a reader without the private key.

// maxTraced is how many of the last former owners of a name are looked up in the older catalogs.
// It bounds the downloads for a name that is deleted and created all day.
const maxTraced = 16

// ownership says how a history relates to its name in a catalog. The values are in the order of
// time.
type ownership int

const (
	FormerOwner ownership = iota
	PresentOwner
	// LaterOwner got the name after the catalog was saved.
	LaterOwner
)

// OwnershipOf returns how a history relates to its name in view. Without a view, every history is a
// former owner.
func OwnershipOf(view *catalog.View, id records.HistoryID) ownership {
	if view == nil || IsDeleted(view, id.Group) {
		return FormerOwner
	}
	g, known := view.FindGroup(id.Group)
	switch {
	case known && g.Name == id.Name:
		return PresentOwner
	case !known || recovery.AwaitsName(view, id.Group):
		return LaterOwner
	}
	return FormerOwner
}

// began returns the earliest time at which the history shows its group with the name. A history
// from the inventory may have begun earlier.
func (history *History) began() int64 {
	began := int64(math.MaxInt64)
	for _, p := range history.Pieces {
		began = min(began, p.First)
	}
	return began
}

// NameOwner holds the facts that order a history among the others of its name.
type NameOwner struct {
	records.HistoryID
	ownership ownership
	// rank comes from its last row. It is 0 unless the owner was traced, and lost the name at
	// upgrade level 9 or later.
	rank uint64
	// lostName stands in for a missing rank. It counts the saved catalogs before the first in which
	// the group lost the name.
	lostName int
	began    int64
}

// NameOwnerOf returns what view and the history itself show of its owner. view may be nil.
func NameOwnerOf(view *catalog.View, history *History) NameOwner {
	return NameOwner{HistoryID: history.ID(), ownership: OwnershipOf(view, history.ID()), began: history.began()}
}

// CompareOwners orders owners by name, and then oldest first.
func CompareOwners(a, b NameOwner) int {
	return cmp.Or(
		cmp.Compare(a.Name, b.Name),
		cmp.Compare(a.ownership, b.ownership),
		cmp.Compare(a.rank, b.rank),
		cmp.Compare(a.lostName, b.lostName),
		cmp.Compare(a.began, b.began),
		cmp.Compare(a.Group, b.Group),
	)
}

// SortByOwner sorts histories by name, and then in the order in which they owned it.
func (a *Account) SortByOwner(ctx context.Context, histories []*History) error {
	var owners []NameOwner
	for _, history := range histories {
		owners = append(owners, NameOwnerOf(a.Newest.View, history))
	}
	if err := a.SortOwners(ctx, owners); err != nil {
		return err
	}

	rank := map[records.HistoryID]int{}
	for i, h := range owners {
		rank[h.HistoryID] = i
	}
	slices.SortFunc(histories, func(a, b *History) int { return cmp.Compare(rank[a.ID()], rank[b.ID()]) })
	return nil
}

// SortOwners sorts owners by name, and then oldest first.
func (a *Account) SortOwners(ctx context.Context, owners []NameOwner) error {
	slices.SortFunc(owners, CompareOwners)
	if !a.needsFormerOwners(owners) {
		return nil
	}
	err := a.traceFormerOwners(ctx, owners)
	slices.SortFunc(owners, CompareOwners)
	return err
}

// needsFormerOwners reports whether the answer may depend on the order of the former ones among
// the sorted owners. That takes a question about one name, whose present owner does not settle
// it.
func (a *Account) needsFormerOwners(owners []NameOwner) bool {
	isAboutOneName := len(a.Names) == 1 && a.Names[0] != ""
	if !isAboutOneName || a.Newest.View == nil || len(owners) < 2 || owners[1].ownership != FormerOwner {
		return false
	}
	last := owners[len(owners)-1]
	isLatest := a.Moment == Moment{} && a.Need == NewestState
	isOfLast := !a.Moment.Time.IsZero() && last.began <= a.Moment.Time.UnixMilli()
	return last.ownership == FormerOwner || !(isLatest || isOfLast)
}

// traceFormerOwners sets the rank of the last former ones among the sorted owners of a name. If a
// catalog that it needs is unusable, it sets none, and so leaves the order to the times.
func (a *Account) traceFormerOwners(ctx context.Context, owners []NameOwner) error {
	end := sort.Search(len(owners), func(i int) bool { return owners[i].ownership != FormerOwner })
	former := owners[max(end-maxTraced, 0):end]
	if !a.HasTenures() {
		return a.traceWithoutTenures(ctx, former)
	}

	ranks := map[wire.GroupID]uint64{}
	for _, h := range former {
		row, err := a.LastRow(ctx, h.HistoryID)
		if IsPieceError(err) {
			return nil
		} else if err != nil {
			return err
		}
		ranks[h.Group] = max(ranks[h.Group], row.Rank())
		// No catalog need have the next owner, if that was deleted by force.
		ranks[row.Last.Next] = max(ranks[row.Last.Next], row.Rank()+min(row.Last.Order, 1))
	}
	for i := range former {
		former[i].rank = ranks[former[i].Group]
	}

	slices.SortFunc(former, CompareOwners)
	if unranked := sort.Search(len(former), func(i int) bool { return former[i].rank != 0 }); unranked > 1 {
		return a.traceWithoutTenures(ctx, former[:unranked])
	}
	return nil
}
