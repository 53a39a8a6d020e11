package backup

import (
	"context"

	"flotilla/internal/recovery/revisions"
)

// RevisionBump returns the RestoreOptions.Bump for restoring a state over the keyspace name. With
// that bump, the restored keyspace continues above every revision that the backup has of the name.
// saved is State.Revision, and live is the revision of the running keyspace, or 0 if that is
// unknown.
//
// A cluster cannot know the last revision of a deleted or lost keyspace, and estimates it from its
// clock. The estimate is too low if version 0.3 has restored the keyspace, or if the keyspace had a
// large bump. Do not use the result together with RestoreOptions.Renumber.
func (r *Reader) RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error) {
	// The keyspace may have been renumbered, which the backup may not know yet.
	if revisions.FromClock(live) {
		return 0, nil
	}
	seen, err := r.LastRevisions(ctx, name)
	return revisions.BumpAbove(seen[name], saved), err
}

// LastRevisions returns the revisions at which the keyspaces of a name, or of all names, end in the
// backup, oldest first. It needs no key. It is for `flotilla cluster restore`.
func (r *Reader) LastRevisions(ctx context.Context, name string) (map[string][]revisions.Seen, error) {
	histories, err := r.historiesFor(ctx, name, newestState)
	return lastRevisions(histories), err
}

func lastRevisions(histories []*keyspaceHistory) map[string][]revisions.Seen {
	seen := map[string][]revisions.Seen{}
	for _, history := range histories {
		for _, span := range history.spans() {
			seen[span.Name] = append(seen[span.Name], revisions.Seen{Revision: span.ToRevision, At: span.To})
		}
	}
	return seen
}
