package read

import (
	"context"

	"flotilla/internal/admin/revisions"
	"flotilla/server/backup/internal/contents"
)

// RevisionBump returns the RestoreOptions.Bump for restoring a saved state as the keyspace with the
// given name. A bump is added to the state's revision. With this one, the restored keyspace
// continues above every revision that the backup has under that name, so clients never see
// revisions fall. The argument saved is the state's revision (State.Revision), and live is the
// revision of the running keyspace, or 0 if that is unknown.
//
// A cluster cannot know the last revision of a deleted or lost keyspace, so it continues at a
// revision that it derives from its clock (package revisions). That is normally high enough, and
// the result is then 0. It is too low if the keyspace had a large bump before, or was restored by
// version 0.3, whose clock gave revisions of more than 14 digits. For example, if such a keyspace
// ends 500 revisions after saved, the result is 500 plus a safety margin.
//
// Do not use the result together with RestoreOptions.Renumber, which replaces those long revisions
// by short ones.
func (l *Lister) RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error) {
	// If the running keyspace has a short revision that stems from the clock, add no bump. The
	// keyspace may have been renumbered so recently that the backup has only its long revisions,
	// and a bump above those would make the revisions long again.
	if revisions.FromClock(live) {
		return 0, nil
	}
	seen, err := l.LastRevisions(ctx, name)
	return revisions.BumpAbove(seen[name], saved), err
}

// LastRevisions returns, by name, the revisions at which keyspaces end in the backup, oldest first.
// Several keyspaces may have had one name in turn. It covers the given name, or all names if that
// is empty. It needs no private key to decrypt the backup. It is for `flotilla cluster restore`.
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
