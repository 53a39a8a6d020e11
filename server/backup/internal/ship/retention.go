package ship

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
	"flotilla/server/backup/internal/timeline"
)

// retention deletes the objects that no restore within the retention period needs.
type retention struct {
	*local.Node
	reconciler *timeline.Reconciler
	audits     *audits
}

// Retain applies the retention to t. It returns when the next object will expire, or the zero time.
func (r *retention) Retain(ctx context.Context, t *local.Target) (next time.Time, _ error) {
	now, clocksDiffer := r.readClocks(ctx, t)
	if lag := now.Wall.Sub(now.Slowest); lag > maxLagUnlogged && clocksDiffer == nil {
		r.Log.Warn("old objects of the backup are kept longer, because a node was down or a clock has jumped",
			"by_up_to", min(lag, t.Keep()).Round(time.Second))
	}
	pass := RetentionPass{Target: t, View: r.Host.View, Now: now, ReportDamage: r.audits.ReportDamage}
	next, err := ApplyRetention(ctx, pass)
	return next, cmp.Or(err, clocksDiffer)
}

// mayApplyRetention reports whether this node may apply the retention. It must lead group 0. If
// group 0 was ever recovered from a lost quorum, the folder must also be known to agree with that
// recovery.
func (r *retention) mayApplyRetention() bool {
	return r.Leads(wire.MetadataGroup) && r.reconciler.IsReconciled(r.Host.View())
}

// RetentionPass is the input and the state of one pass over the folder. View returns the present
// catalog.
type RetentionPass struct {
	Target *local.Target
	View   func() *catalog.View
	Now    RetentionTime
	// ReportDamage is told of a base that proves to be damaged.
	ReportDamage func(contents.PieceID)

	// toDelete lists the keys of the expired objects.
	toDelete []string
	// nextExpiry is when the next object will expire, or zero if none will.
	nextExpiry time.Time
	// markerErr is the first failure to write a marker, and readErr the first to read a base.
	markerErr, readErr error
}

// ApplyRetention deletes the objects that are not needed to restore any moment within the retention
// period, by the rules of ExpiredPieces. It returns when the next object will expire if nothing
// more is uploaded, or the zero time.
//
// It also writes two kinds of empty markers: records.KindEnded says when a group was found deleted,
// and records.KindBegan keeps the time of a first base that expired.
func ApplyRetention(ctx context.Context, pass RetentionPass) (next time.Time, err error) {
	next, err = applyRetentionOnce(ctx, pass)
	// A full bucket refuses the marker objects. It may accept them after the deletions of the first
	// pass, so make a second one.
	if err != nil && !errors.Is(err, storage.ErrThrottled) {
		next, err = applyRetentionOnce(ctx, pass)
	}
	return next, err
}

// applyRetentionOnce makes one pass over the histories of all groups. If it cannot write a marker
// object, it still deletes everything that does not depend on a marker.
func applyRetentionOnce(ctx context.Context, pass RetentionPass) (next time.Time, _ error) {
	t := pass.Target
	visit := func(history *contents.History) error {
		pass.visit(ctx, history)
		return nil
	}
	for _, folder := range []string{records.KeyspacesFolder(t.TimelineID, ""), records.GroupsFolder(t.TimelineID)} {
		if err := contents.EachHistory(ctx, t.Bucket, t.TimelineID, folder, visit); err != nil {
			return pass.nextExpiry, err
		}
	}
	return pass.nextExpiry, cmp.Or(t.Bucket.Delete(ctx, pass.toDelete), pass.markerErr, pass.readErr)
}

// visit writes the markers that one history needs, and adds its expired objects to r.toDelete.
func (r *RetentionPass) visit(ctx context.Context, history *contents.History) {
	// A group that this catalog never contained does not count as deleted.
	deleted := contents.IsDeleted(r.View(), history.Pieces[0].Group)
	if deleted {
		r.markEnded(ctx, history)
	}

	expired, due, err := r.safelyExpired(ctx, history, deleted)
	r.readErr = cmp.Or(r.readErr, err)
	partlyExpired := len(expired) > 0 && len(expired) < len(history.Pieces)
	if partlyExpired && expired[0].Kind == records.KindBase && len(history.OfKind(records.KindBegan)) == 0 {
		// The first base is about to expire while the rest of the history stays, so keep its time
		// in a marker. Otherwise the expired moments would seem to belong to an earlier keyspace of
		// this name.
		began := expired[0].Extent
		began.Kind = records.KindBegan
		if !r.putMarker(ctx, began) {
			expired = expired[1:] // Keep the first base, which carries the same information.
		}
	}

	for _, p := range expired {
		r.toDelete = append(r.toDelete, p.Object.Key)
	}
	at := time.UnixMilli(due)
	if due != 0 && (r.nextExpiry.IsZero() || at.Before(r.nextExpiry)) {
		r.nextExpiry = at
	}
}

// markEnded writes the end marker of a deleted group and adds it to history, unless one exists. A
// marker in the future does not count, or a clock that was ahead would keep the data for that long.
func (r *RetentionPass) markEnded(ctx context.Context, history *contents.History) {
	now := r.Now.Wall.UnixMilli()
	isMarker := func(p contents.Piece) bool { return p.Kind == records.KindEnded && !contents.IsFuture(p.Last, now) }
	if slices.ContainsFunc(history.Pieces, isMarker) {
		return
	}
	ended := records.Extent{
		Kind:  records.KindEnded,
		Group: history.Pieces[0].Group,
		Name:  history.Pieces[0].Name,
		First: now,
		Last:  now,
	}
	if r.putMarker(ctx, ended) {
		history.Pieces = append(history.Pieces, contents.Piece{Extent: ended})
	}
}

// putMarker stores a marker, and reports whether that succeeded. After one failure it tries no
// others.
func (r *RetentionPass) putMarker(ctx context.Context, e records.Extent) bool {
	if r.markerErr == nil {
		r.markerErr = PutEmpty(ctx, r.Target, e)
	}
	return r.markerErr == nil
}

// PutEmpty stores an object whose key carries all its information.
func PutEmpty(ctx context.Context, t *local.Target, e records.Extent) error {
	return t.PutPiece(ctx, e, func(*records.ObjectWriter) error { return nil })
}

// safelyExpired is like ExpiredPieces, but first verifies the oldest base that stays, since
// restores will depend on it once the older bases are gone. If that base is damaged, the expired
// pieces are computed again as if it did not exist.
func (r *RetentionPass) safelyExpired(
	ctx context.Context,
	history *contents.History,
	deleted bool,
) (expired []contents.Piece, due int64, _ error) {
	t, now := r.Target, r.Now.Slowest
	expired, due = ExpiredPieces(history, deleted, now.UnixMilli(), t.Keep().Milliseconds())
	bases := history.OfKind(records.KindBase)
	expiredBases := len((&contents.History{Pieces: expired}).OfKind(records.KindBase))
	if expiredBases == 0 || expiredBases == len(bases) {
		return expired, due, nil
	}

	oldestKept := bases[expiredBases].Object
	folder := t.Reader()
	var bad []records.LocatedSection
	sections, err := folder.IndexOf(ctx, oldestKept)
	if err == nil {
		bad, err = contents.BadSections(ctx, folder.Bucket, oldestKept.Key, sections)
	}

	switch {
	case len(bad) > 0 || errors.Is(err, contents.ErrDamaged) || errors.Is(err, contents.ErrForeign):
		r.ReportDamage(bases[expiredBases].ID())
		rest := slices.DeleteFunc(slices.Clone(history.Pieces), func(p contents.Piece) bool {
			return p.Object == oldestKept
		})
		return r.safelyExpired(ctx, &contents.History{Pieces: rest}, deleted)
	case errors.Is(err, storage.ErrArchived):
		return nil, due, nil // The base is in cold storage. Keep everything; the audit warns of it.
	case err != nil:
		return nil, due, fmt.Errorf("read %s: %w", oldestKept.Key, err)
	}
	return expired, due, nil
}
