package contents

import (
	"context"

	"flotilla/server/backup/internal/records"
)

// List returns the spans of history that can be restored for the keyspace name, or for all
// keyspaces if name is empty. They are sorted by name and then by age. List needs no private key.
func (r *Reader) List(ctx context.Context, name string) (spans []Span, _ error) {
	// Visit the histories one by one, because those of all keyspaces may not fit in memory.
	a, err := r.ReadAccount(ctx, Question{Need: WholeHistory})
	if err != nil {
		return nil, err
	}
	a.Names = []string{name}
	var owners []nameOwner
	spansOf := map[records.HistoryID][]Span{}
	err = a.EachKeyspace(ctx, name, WholeHistory, func(history *History) error {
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
