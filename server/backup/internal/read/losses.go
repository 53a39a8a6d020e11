package read

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// losses returns, by name, the faults that no replay shows, because the remaining objects look like
// an intact backup. A restore finds each of them in the same account.
func (x *Verification) losses(ctx context.Context, a *contents.Account) (map[string][]Verdict, error) {
	found := map[string][]Verdict{}
	add := func(id records.HistoryID, revision int64, err error) {
		span := contents.Span{Name: id.Name, Group: id.Group, ToRevision: revision}
		found[id.Name] = append(found[id.Name], Verdict{Span: span, Err: err})
	}

	unmixed, mixed := a.Reader.DropMixedNames(ctx, a.Histories, contents.Moment{})
	for _, name := range slices.Sorted(maps.Keys(mixed)) {
		add(records.HistoryID{Name: name}, 0, mixed[name])
	}

	inventoryEnds, err := inventoryEnds(ctx, a)
	if err != nil {
		return nil, err
	}
	for _, history := range unmixed {
		id := history.ID()
		if !slices.Contains(x.HistoriesToVerify(a, id.Name), history) {
			continue
		}
		c, _ := history.NewestChain()
		ownership := contents.OwnershipOf(a.Newest.View, id)
		if a.Vanished[id] && ownership != contents.PresentOwner {
			add(id, 0, fmt.Errorf("%w: the objects of keyspace %s were uploaded, but are missing",
				contents.ErrNoMoment, id.Name))
		} else if err := a.LostEnd(history); err != nil {
			add(id, c.End.Revision, err)
		} else if err := x.lostBeforeDeletion(history); err != nil {
			add(id, c.End.Revision, err)
		} else if inventoryEnds != nil && isHidden(a, history, inventoryEnds[id]) {
			add(id, c.End.Revision, hiddenError(contents.SubjectOf(history.Pieces[0].Extent)))
		} else if ownership == contents.LaterOwner && len(history.OfKind(records.KindEnded)) == 0 {
			add(id, c.End.Revision, fmt.Errorf("%w: no saved catalog has keyspace %s as group %d, "+
				"so its trust and settings cannot be restored", contents.ErrNoMoment, id.Name, id.Group))
		}
	}

	for _, id := range baselessKeyspaces(a) {
		// As in HistoriesToVerify, a kept keyspace is part of the latest state only if it runs.
		isKept := contents.OwnershipOf(a.Newest.View, id) == contents.FormerOwner
		if x.Latest && x.Name == "" && isKept && !x.isRunning(a, id) {
			continue
		}
		add(id, 0, fmt.Errorf("%w: keyspace %s is in the saved catalog, but has no base snapshot",
			contents.ErrNoMoment, id.Name))
	}
	return found, nil
}

// lostPolicies returns the faults of the older catalogs from which a restore takes the trust and
// settings of deleted keyspaces. It also notes the revisions of those deletions. Any other error
// ends the verification.
func (x *Verification) lostPolicies(ctx context.Context, a *contents.Account) (results []Verdict, _ error) {
	// note turns an unusable catalog into a verdict on the catalog p, which led to it.
	note := func(p contents.Piece, err error) error {
		if !contents.IsPieceError(err) {
			return err
		}
		// The diffs of an unusable anchor all have its fault.
		if len(results) == 0 || results[len(results)-1].Err != err {
			results = append(results, Verdict{To: contents.TimeAt(p.Last), Bytes: p.Size(), Err: err})
		}
		return nil
	}
	if a.CatalogFault() != nil {
		return nil, nil
	}
	x.noteDeletions(a.Newest.View)
	if x.Name != "" {
		for _, history := range x.HistoriesToVerify(a, x.Name) {
			// Another verdict tells of a keyspace that no catalog contains.
			_, _, err := policyFinder{a}.lastPolicy(ctx, history.ID())
			if !errors.Is(err, contents.ErrNoMoment) && note(contents.LastPiece(a.Catalogs), err) != nil {
				return nil, err
			}
			// lastPolicy just read this row, and reported a fault on the way.
			if row, err := a.LastRow(ctx, history.ID()); err == nil {
				x.noteDeletion(&row.Group)
			}
		}
		return results, nil
	}

	// Reading the catalogs around each deletion costs less than a search for each keyspace.
	for i := 1; i < len(a.Catalogs) && !x.Latest; i++ {
		before, after := a.Catalogs[i-1], a.Catalogs[i]
		// The DeletionMark in a key may be one catalog late.
		if before.Revision == a.Catalogs[min(i+1, len(a.Catalogs)-1)].Revision {
			continue
		}
		if err := note(after, x.checkDeletion(ctx, before, after)); err != nil {
			return nil, err
		}
	}
	return results, nil
}

// checkDeletion reads the catalogs on both sides of a deletion.
func (x *Verification) checkDeletion(ctx context.Context, before, after contents.Piece) error {
	last, err := x.reader.ReadCatalog(ctx, before)
	if err != nil {
		return err
	}
	x.noteDeletions(last.View)
	next, err := x.reader.ReadCatalog(ctx, after)
	if err != nil {
		return err
	}
	return x.reader.CheckNoneLostBetween(last, next)
}

// baselessKeyspaces returns the keyspaces of the saved catalog that have no data in the backup.
func baselessKeyspaces(a *contents.Account) (ids []records.HistoryID) {
	if a.Newest.View == nil {
		return nil
	}
	known := a.ByID()
	for g := range a.Newest.Live() {
		id := records.HistoryID{Name: g.OwnName(), Group: g.ID}
		hasData := known[id] != nil && known[id].HasData()
		if id.Name != "" && contents.MustBeStored(a.Newest.View, g) && a.Selects(id.Name) && !hasData {
			ids = append(ids, id)
		}
	}
	return ids
}

// inventoryEnds returns where the histories end for a restore that relies on the inventory, or nil
// if a restore would not. It is called after the listing of a, so no end may fall short of that.
func inventoryEnds(ctx context.Context, a *contents.Account) (map[records.HistoryID]contents.ListedEnd, error) {
	v, err := a.Reader.ReadInventory(ctx)
	if errors.Is(err, contents.ErrInventoryUnusable) || (err == nil && !v.Complete) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}

	name := ""
	if len(a.Names) == 1 {
		name = a.Names[0]
	}
	ends := map[records.HistoryID]contents.ListedEnd{}
	err = a.Reader.EachKeyspace(ctx, name, contents.NewestState, func(history *contents.History) error {
		ends[history.ID()] = history.End()
		return nil
	})
	return ends, err
}

// isHidden reports whether a restore would miss the last objects of a listed history, because the
// inventory lists it only up to end. It would not if a watermark or the saved catalog shows more.
func isHidden(a *contents.Account, history *contents.History, end contents.ListedEnd) bool {
	id := history.ID()
	if end.IsZero() {
		return history.HasData() && contents.OwnershipOf(a.Newest.View, id) != contents.PresentOwner
	}
	return end.To < history.End().To && end.To >= a.Marks[id.Group].To
}

// hiddenError says that the inventory hides the last objects of subject. In a copy the seal is
// broken, so a restore lists the folders there.
func hiddenError(subject string) error {
	return fmt.Errorf("%w: the inventory does not list the last objects of %s, "+
		"so a restore would give an older state; "+
		"have the cluster audit the backup by repeating 'flotilla backup configure', "+
		"or restore from a copy of the backup",
		contents.ErrNoMoment, subject)
}
