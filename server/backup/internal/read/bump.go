package read

import (
	"context"

	"flotilla/internal/admin/revisions"
	"flotilla/server/backup/internal/contents"
)

// RevisionBump returns how far the revision saved must be raised to exceed every revision that the
// backup stores under the name. live is the revision of the running keyspace, or 0. See
// backup.Reader.RevisionBump.
func (l *Lister) RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error) {
	// If the running keyspace has a short revision that stems from the clock, add no bump. The
	// keyspace may have been renumbered so recently that the backup contains only its long
	// revisions, and a bump above those would make the revisions long again.
	if revisions.FromClock(live) {
		return 0, nil
	}
	seen, err := l.LastRevisions(ctx, name)
	return revisions.BumpAbove(seen[name], saved), err
}

// LastRevisions returns, by name, the revisions at which keyspaces end in the backup, oldest first.
// Several keyspaces may have used one name in turn. It covers the given name, or all names if that
// is empty. It needs no private key.
func (l *Lister) LastRevisions(ctx context.Context, name string) (map[string][]revisions.Seen, error) {
	a, err := l.reader.ReadAccount(ctx, contents.Question{Names: []string{name}, Need: contents.NewestState})
	if err != nil {
		return nil, err
	}
	return lastRevisions(a.Histories), nil
}

func lastRevisions(histories []*contents.History) map[string][]revisions.Seen {
	seen := map[string][]revisions.Seen{}
	for _, history := range histories {
		for _, span := range history.Spans() {
			seen[span.Name] = append(seen[span.Name], revisions.Seen{Revision: span.ToRevision, At: span.To})
		}
	}
	return seen
}
