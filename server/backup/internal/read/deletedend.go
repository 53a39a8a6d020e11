package read

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// The bucket records an upload only at the next sorting or audit, so a bucket that loses its last
// packs before then looks intact. A running keyspace shows such a loss by its own revision. A
// deleted one shows it by the revisions in its last saved row (catalog.Tenure).

// ErrEndsBeforeDeletion says that the last writes of a deleted keyspace are missing. Such an error
// also matches ErrNoMoment.
var ErrEndsBeforeDeletion = errors.New("its last writes are missing")

// checkReachesDeletion fails if the keyspace id is deleted, and end, its last state in the backup,
// is not known to be the state in which it was deleted. A restore needs no catalog, so one that is
// damaged is no error.
func checkReachesDeletion(ctx context.Context, a *contents.Account, id records.HistoryID, end mvccwire.Summary) error {
	if a.Newest.View == nil || a.Newest.Level() < level.Version11 {
		return nil
	}
	row, err := a.LastRow(ctx, id)
	if contents.IsPieceError(err) {
		return nil
	} else if err != nil {
		return err
	}

	// The deletion waited for a catalog with the revisions. If the bucket lost that, it lost
	// uploads from the very time of the last writes.
	hadRevisions := row.Next.View != nil && row.In.Level() >= level.Version11
	if hadRevisions && row.Last.Revision == 0 && a.Reader.CheckNoneLostBetween(row.In, row.Next) != nil {
		return fmt.Errorf("%w: uploads from just before the deletion of keyspace %s are missing, "+
			"and may have contained its last writes; --revision %d gives what is left",
			contents.ErrNoMoment, id.Name, end.Revision)
	}
	if end.AuthRevision < row.Last.AuthRevision && end.Revision >= row.Last.Revision {
		return fmt.Errorf("%w: keyspace %s changed its users or roles before its deletion, and %w; "+
			"--revision %d gives what is left", contents.ErrNoMoment, id.Name, ErrEndsBeforeDeletion, end.Revision)
	}
	return checkReachesRevision(id.Name, row.Last.Revision, end.Revision)
}

// checkReachesRevision fails if the backup of a keyspace ends at a revision before deletedAt.
func checkReachesRevision(name string, deletedAt, revision int64) error {
	if revision >= deletedAt {
		return nil
	}
	return fmt.Errorf("%w: keyspace %s was deleted at revision %d, and %w; --revision %d gives what is left",
		contents.ErrNoMoment, name, deletedAt, ErrEndsBeforeDeletion, revision)
}

// noteDeletions remembers the revisions of the keyspaces whose deletion began in a catalog.
func (x *Verification) noteDeletions(view *catalog.View) {
	for g := range view.Live() {
		x.noteDeletion(g)
	}
}

func (x *Verification) noteDeletion(g *catalog.Group) {
	if g.Last.Revision == 0 {
		return
	}
	if x.deletedAt == nil {
		x.deletedAt = map[records.HistoryID]int64{}
	}
	x.deletedAt[records.HistoryID{Name: g.OwnName(), Group: g.ID}] = g.Last.Revision
}

// lostBeforeDeletion fails if the history ends before a deletion that x noted.
func (x *Verification) lostBeforeDeletion(history *contents.History) error {
	if !history.HasData() {
		return nil
	}
	return checkReachesRevision(history.ID().Name, x.deletedAt[history.ID()], history.FindEnd().Revision)
}
