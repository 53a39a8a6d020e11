package backup

import (
	"context"

	"flotilla/internal/recovery/revisions"
)

// RevisionBump returns the RestoreOptions.Bump with which a state that replaces the keyspace name
// goes on above every revision that the backup has of that name. saved is State.Revision, and live
// is the revision of the running keyspace, or 0 if that is unknown.
//
// A cluster cannot know the last revision of a keyspace that is deleted or lost, and takes its
// clock for it. That is too low if version 0.3 has restored the keyspace, or if it had a large
// bump. Do not use the result together with RestoreOptions.Renumber.
func (r *Reader) RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error) {
	if revisions.FromClock(live) { // it may be renumbered, which the backup need not know yet
		return 0, nil
	}
	spans, err := r.List(ctx, name)
	var history []revisions.Seen
	for _, s := range spans {
		history = append(history, revisions.Seen{Revision: s.ToRevision, At: s.To})
	}
	return revisions.BumpAbove(history, saved), err
}
