package read

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Lister answers questions about what a backup contains. It replays nothing.
type Lister struct{ reader *contents.Reader }

// NewLister returns a Lister that reads through reader.
func NewLister(reader *contents.Reader) *Lister { return &Lister{reader} }

// List returns the spans of history that can be restored for the keyspace name, or for all
// keyspaces if name is empty. They are sorted by name and then by age. List needs no private key.
func (l *Lister) List(ctx context.Context, name string) (spans []contents.Span, _ error) {
	// Visit the histories one by one, because all of them together may not fit in memory.
	a, err := l.reader.ReadAccount(ctx, contents.Question{Need: contents.WholeHistory})
	if err != nil {
		return nil, err
	}
	a.Names = []string{name}
	var owners []contents.NameOwner
	spansOf := map[records.HistoryID][]contents.Span{}
	err = a.Reader.EachKeyspace(ctx, name, contents.WholeHistory, func(history *contents.History) error {
		own := history.Spans()
		if a.LostEnd(history) != nil {
			own[len(own)-1].Lost = true
		}
		owners = append(owners, contents.NameOwnerOf(a.Newest.View, history))
		spansOf[history.ID()] = own
		return nil
	})
	if err == nil {
		err = a.SortOwners(ctx, owners)
	}
	for _, h := range owners {
		spans = append(spans, spansOf[h.HistoryID]...)
	}
	return spans, err
}

// Groups returns the ids of the groups whose data the backup stores under the keyspace name, oldest
// first. It needs no private key.
func (l *Lister) Groups(ctx context.Context, name string) (ids []wire.GroupID, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	a, err := l.reader.ReadAccount(ctx, contents.Question{Names: []string{name}, Need: contents.WholeHistory})
	if err != nil {
		return nil, err
	}
	for _, history := range a.Histories {
		ids = append(ids, history.ID().Group)
	}
	return ids, nil
}

// Deleted returns the groups among ids that the newest readable catalog marks as deleted.
func (l *Lister) Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error) {
	// If the newest catalog is unreadable, an older one will do, because a deletion is permanent.
	a, err := l.reader.ReadAccount(ctx, contents.Question{Need: contents.NewestState})
	if err != nil {
		return nil, err
	} else if a.NoCatalog != nil {
		return nil, a.NoCatalog
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id wire.GroupID) bool {
		return !contents.IsDeleted(a.Newest.View, id)
	}), nil
}

// OtherTimelines returns the ids of the other timelines at the same location.
func (l *Lister) OtherTimelines(ctx context.Context) (ids []string, _ error) {
	found, err := contents.FindTimelines(ctx, l.reader.Bucket)
	for id := range found {
		if id != l.reader.TimelineID {
			ids = append(ids, id.String())
		}
	}
	slices.Sort(ids)
	return ids, err
}

// NewestCatalog returns the last catalog that was saved. If that catalog is damaged or lost, it
// fails and does not fall back to an older one, which may miss revocations of certificates.
func (l *Lister) NewestCatalog(ctx context.Context) (*catalog.View, error) {
	a, err := l.reader.ReadAccount(ctx, contents.Question{Need: contents.NewestState})
	if err != nil {
		return nil, err
	} else if err := a.CatalogFault(); err != nil {
		return nil, err
	}
	return a.Newest.View, nil
}
