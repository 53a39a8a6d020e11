package contents

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// Lister answers questions about what a backup contains. It replays nothing.
type Lister struct{ reader *Reader }

// NewLister returns a Lister that reads through reader.
func NewLister(reader *Reader) *Lister { return &Lister{reader} }

// List returns the spans of history that can be restored for the keyspace name, or for all
// keyspaces if name is empty. They are sorted by name and then by age. List needs no private key.
func (l *Lister) List(ctx context.Context, name string) (spans []Span, _ error) {
	// Visit the histories one by one, because those of all keyspaces may not fit in memory.
	a, err := l.reader.ReadAccount(ctx, Question{Need: WholeHistory})
	if err != nil {
		return nil, err
	}
	a.Names = []string{name}
	var owners []nameOwner
	spansOf := map[records.HistoryID][]Span{}
	err = a.Reader.EachKeyspace(ctx, name, WholeHistory, func(history *History) error {
		own := history.spans()
		if a.lostEnd(history) != nil {
			own[len(own)-1].Lost = true
		}
		owners = append(owners, NameOwnerOf(a.newest.View, history))
		spansOf[history.ID()] = own
		return nil
	})
	if err == nil {
		err = a.sortOwners(ctx, owners)
	}
	for _, h := range owners {
		spans = append(spans, spansOf[h.HistoryID]...)
	}
	return spans, err
}

// Groups returns the ids of the groups that the backup has data of under the keyspace name, oldest
// first. A name has several if it was created again or restored. Groups needs no decryption key.
func (l *Lister) Groups(ctx context.Context, name string) (ids []wire.GroupID, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	a, err := l.reader.ReadAccount(ctx, Question{Names: []string{name}, Need: WholeHistory})
	if err != nil {
		return nil, err
	}
	for _, history := range a.Histories {
		ids = append(ids, history.ID().Group)
	}
	return ids, nil
}

// Deleted returns those of the groups ids that are marked as deleted in the newest catalog that can
// be read from the backup.
func (l *Lister) Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error) {
	// If the newest catalog is unreadable, an older one will do, because a deletion is permanent.
	a, err := l.reader.ReadAccount(ctx, Question{Need: NewestState})
	if err != nil {
		return nil, err
	} else if a.noCatalog != nil {
		return nil, a.noCatalog
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id wire.GroupID) bool {
		return !IsDeleted(a.newest.View, id)
	}), nil
}

// OtherTimelines returns the ids of the other timelines at the same location. A timeline is one
// history of a cluster, with a folder of its own, and a recovery may begin a new one. Other lives
// may keep a purged keyspace's data indefinitely: a purge leaves them alone, and nothing of an
// earlier timeline expires.
func (l *Lister) OtherTimelines(ctx context.Context) (ids []string, _ error) {
	found, err := FindTimelines(ctx, l.reader.Bucket)
	for id := range found {
		if id != l.reader.TimelineID {
			ids = append(ids, id.String())
		}
	}
	slices.Sort(ids)
	return ids, err
}

// NewestCatalog returns the last catalog that was saved. If that catalog is damaged or lost, it
// fails and does not fall back to an older one, which may lack revocations of certificates.
func (l *Lister) NewestCatalog(ctx context.Context) (*catalog.View, error) {
	a, err := l.reader.ReadAccount(ctx, Question{Need: NewestState})
	if err != nil {
		return nil, err
	} else if err := a.catalogFault(); err != nil {
		return nil, err
	}
	return a.newest.View, nil
}
