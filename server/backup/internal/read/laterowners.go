package read

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// lostSuccessor returns the group that owns a name in the saved catalog, if the backup contains no
// base of it, and no later owner has one either. Otherwise it returns 0. histories belong to the
// name.
func (r *keyspaceRestore) lostSuccessor(histories []*contents.History) (successor wire.GroupID, _ error) {
	a := r.account
	// A single keyspace can be restored without a catalog.
	if contents.IsPieceError(a.NoCatalog) || errors.Is(a.NoCatalog, contents.ErrNoCatalog) {
		return successor, nil
	} else if a.NoCatalog != nil {
		return successor, a.NoCatalog
	}

	for _, history := range slices.Backward(histories) {
		if len(history.OfKind(records.KindBase)) == 0 {
			continue
		}
		if id := history.ID(); contents.OwnershipOf(a.Newest.View, id) == contents.FormerOwner {
			successor, _ = a.Newest.Keyspace(id.Name)
		}
		break
	}
	return successor, nil
}

// checkNoLaterOwner fails if the chosen keyspace had lost its name to a later one by the requested
// moment, and this timeline contains nothing of the later one for that moment. revision is the last
// revision of source.
func (r *keyspaceRestore) checkNoLaterOwner(ctx context.Context, source keyspaceSource, revision int64) error {
	a, m := r.account, r.moment
	id := source.History.ID()
	if a.Newest.View == nil || contents.OwnershipOf(a.Newest.View, id) != contents.FormerOwner {
		return nil
	}
	var row contents.SavedRow
	var err error
	if a.HasTenures() {
		row, err = a.LastRow(ctx, id)
	}
	// A single keyspace can be restored without a catalog.
	if err != nil && !contents.IsPieceError(err) {
		return err
	}
	next := row.Last.Next
	// A recovery may have lost the change that noted the next owner.
	if next == 0 && m.Time.IsZero() {
		return r.checkNoLaterOwnerInEarlierTimeline(ctx, source.History, revision)
	}
	// A keyspace applies its last command just after it lost its name.
	noOtherUntil := max(row.Last.NextSince-1, source.chain.End.Last)
	mayBeEarlier := row.Last.NextSince == 0 || m.Time.UnixMilli() <= noOtherUntil
	if next == 0 || (!m.Time.IsZero() && mayBeEarlier) {
		return nil
	}
	return fmt.Errorf("%w: group %d took the name %s after group %d, "+
		"and this backup does not contain it for that time; "+
		"look at the other timelines and locations of the backup, or take group %[4]d with --group %[4]d --as NEW",
		contents.ErrNoMoment, next, id.Name, id.Group)
}

// checkNoLaterOwnerInEarlierTimeline fails if history belongs to a deleted keyspace which waited
// for the backup into this timeline, and an earlier timeline seems to have a later owner of its
// name. The deletion of that owner may have ended first, and then this timeline contains nothing of
// it.
func (r *keyspaceRestore) checkNoLaterOwnerInEarlierTimeline(
	ctx context.Context,
	history *contents.History,
	revision int64,
) error {
	a := r.account
	// The base of a waiting deletion ends at that deletion (baseOf), and so before its timeline
	// began.
	bases := history.OfKind(records.KindBase)
	isFormerOwner := contents.OwnershipOf(a.Newest.View, history.ID()) == contents.FormerOwner
	if len(bases) == 0 || bases[0].Last >= a.Reader.Found.Began || !isFormerOwner {
		return nil
	}
	// The catalog rounds the time of a deletion up to a second.
	deletedAfter := contents.TimeAt(bases[0].Last).Add(-time.Second)
	id := history.ID()
	orTakeThisOne := fmt.Sprintf("--revision %d gives group %d of this timeline", revision, id.Group)

	timelines, err := a.Reader.Lineage(ctx)
	if err != nil {
		return fmt.Errorf("an earlier timeline may have a later keyspace %s: %w; %s", id.Name, err, orTakeThisOne)
	}
	for _, timeline := range timelines[1:] {
		last, found, err := a.Reader.LastWrittenIn(ctx, []wire.ClusterID{timeline}, id.Name)
		if err != nil {
			return fmt.Errorf("timeline %s may have a later keyspace %s: %w; %s", timeline, id.Name, err, orTakeThisOne)
		}
		if found && last.Group != id.Group && last.Time.After(deletedAfter) {
			return fmt.Errorf("%w: by the clocks, the last keyspace %s is group %d, "+
				"which ends in an earlier timeline at %s; "+
				"--life %s gives it, and %s",
				contents.ErrNoMoment, id.Name, last.Group, contents.FormatTime(last.Time.UnixMilli()),
				last.Timeline, orTakeThisOne)
		}
	}
	return nil
}

// resumedError says that a restore reached the end of a history whose group continued.
type resumedError struct {
	group wire.GroupID
	as    string
}

func (e *resumedError) Error() string {
	return fmt.Sprintf("%v: group %d was resumed, and its later writes belong to keyspace %s: restore that keyspace",
		contents.ErrNoMoment, e.group, e.as)
}

func (e *resumedError) Unwrap() error { return contents.ErrNoMoment }

// checkNotResumed fails if m lies after the end of c, and its group continued under another name.
func (r *keyspaceRestore) checkNotResumed(c contents.Chain) error {
	a, m := r.account, r.moment
	later := a.LaterName(records.HistoryID{Name: c.Base.Name, Group: c.Base.Group})
	if later == "" || (!m.Time.IsZero() && m.Time.UnixMilli() <= c.End.Last) {
		return nil
	}
	return &resumedError{c.Base.Group, later}
}
