package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/storage"
)

const dayMillis = 24 * 60 * 60 * 1000

// applyRetention deletes the objects that are not needed to restore any moment within the retention
// period, and marks the groups that were deleted. It returns when the next object will expire if
// nothing more is shipped, or the zero time. view returns the present catalog.
func applyRetention(
	ctx context.Context,
	t *target,
	view func() *catalog.View,
	now time.Time,
) (next time.Time, err error) {
	next, err = applyRetentionOnce(ctx, t, view, now)
	// A full bucket accepts the marker objects only after the first deletions.
	if err != nil && !errors.Is(err, storage.ErrThrottled) {
		next, err = applyRetentionOnce(ctx, t, view, now)
	}
	return next, err
}

// applyRetentionOnce makes one pass over the folder. If it cannot write a marker object, it still
// deletes everything that does not depend on a marker.
func applyRetentionOnce(
	ctx context.Context,
	t *target,
	view func() *catalog.View,
	now time.Time,
) (next time.Time, _ error) {
	var toDelete []string
	var markerErr, readErr error
	putMarker := func(e extent) bool {
		if markerErr == nil {
			markerErr = putEmpty(ctx, t, e)
		}
		return markerErr == nil
	}
	visit := func(l *keyspaceHistory) error {
		e := l.pieces[0].extent
		// A group that this catalog has never contained does not count as deleted.
		deleted := isDeleted(view(), e.Group)
		if deleted && !slices.ContainsFunc(l.pieces, func(p piece) bool { return p.Kind == kindEnded }) {
			ended := extent{
				Kind:  kindEnded,
				Group: e.Group,
				Name:  e.Name,
				First: now.UnixMilli(),
				Last:  now.UnixMilli(),
			}
			if putMarker(ended) {
				l.pieces = append(l.pieces, piece{extent: ended})
			}
		}

		expired, due, err := l.safelyExpired(ctx, t, deleted, now)
		readErr = cmp.Or(readErr, err)
		partlyExpired := len(expired) > 0 && len(expired) < len(l.pieces)
		if partlyExpired && expired[0].Kind == kindBase && len(l.ofKind(kindBegan)) == 0 {
			// Record when the group began. Otherwise the expired moments would seem to belong to an
			// earlier keyspace of this name.
			began := expired[0].extent
			began.Kind = kindBegan
			if !putMarker(began) {
				expired = expired[1:] // Keep the first base, which carries the same information.
			}
		}

		for _, p := range expired {
			toDelete = append(toDelete, p.object.Key)
		}
		if at := time.UnixMilli(due); due != 0 && (next.IsZero() || at.Before(next)) {
			next = at
		}
		return nil
	}
	for _, folder := range []string{keyspacesFolder(t.cluster, ""), groupsFolder(t.cluster)} {
		if err := eachHistory(ctx, t.bucket, t.cluster, folder, visit); err != nil {
			return next, err
		}
	}
	return next, cmp.Or(t.bucket.Delete(ctx, toDelete), markerErr, readErr)
}

// putEmpty stores an object whose name carries all its information.
func putEmpty(ctx context.Context, t *target, e extent) error {
	return t.putPiece(ctx, e, func(*objectWriter) error { return nil })
}

// safelyExpired is like expired, but first verifies the oldest base that stays, since it replaces
// the older ones. A damaged base counts as absent.
func (l *keyspaceHistory) safelyExpired(
	ctx context.Context,
	t *target,
	deleted bool,
	now time.Time,
) (expired []piece, due int64, _ error) {
	expired, due = l.expired(deleted, now.UnixMilli(), t.keep().Milliseconds())
	bases := l.ofKind(kindBase)
	expiredBases := len((&keyspaceHistory{expired}).ofKind(kindBase))
	if expiredBases == 0 || expiredBases == len(bases) {
		return expired, due, nil
	}

	next := bases[expiredBases].object
	r := &Reader{bucket: retryingBucket{t.bucket}, cluster: t.cluster}
	var bad []locatedSection
	sections, err := r.indexOf(ctx, next)
	if err == nil {
		bad, err = badSections(ctx, r.bucket, next.Key, sections)
	}

	switch {
	case len(bad) > 0 || errors.Is(err, ErrDamaged) || errors.Is(err, ErrForeign):
		t.reportDamage(bases[expiredBases].id())
		rest := slices.DeleteFunc(slices.Clone(l.pieces), func(p piece) bool {
			return p.object == next
		})
		return (&keyspaceHistory{rest}).safelyExpired(ctx, t, deleted, now)
	case errors.Is(err, storage.ErrArchived):
		return nil, due, nil // All stays until a later base can be verified. The audit warns.
	case err != nil:
		return nil, due, fmt.Errorf("read %s: %w", next.Key, err)
	}
	return expired, due, nil
}

// expired returns the pieces that can be deleted at the time now, in the order in which to delete
// them. due is when more pieces will expire, or 0 for never. The rules are:
//   - A keyspace keeps its last base from before now-keep, and everything that follows that base.
//   - A deleted group keeps as much until keep has passed since its end.
//   - A group that is not a keyspace keeps its newest snapshot, and the last one of each day
//     within keep.
//   - The catalogs on both sides of a deletion stay too, because the earlier one has the last trust
//     and settings of the deleted keyspace.
func (l *keyspaceHistory) expired(deleted bool, now, keep int64) (expired []piece, due int64) {
	dueAt := func(at int64) {
		if at > now && (due == 0 || at < due) {
			due = at
		}
	}
	for _, p := range l.ofKind(kindEnded) {
		dueAt(p.Last + keep)
		if deleted && p.Last+keep <= now {
			return slices.Concat(
				slices.DeleteFunc(slices.Clone(l.pieces), func(x piece) bool {
					return x.Kind == kindEnded
				}),
				l.ofKind(kindEnded),
			), 0
		}
	}

	// A deleted keyspace stays for keep after its end was marked, and its catalogs must stay as
	// long. The mark follows the deletion within one sorting and one run of the retention, which is
	// within half of keep and within a few hours. markDelay covers that.
	snapshots := l.ofKind(kindSnapshot)
	markDelay := min(keep, dayMillis)
	for i := 0; i+1 < len(snapshots); i++ {
		p, next := snapshots[i], snapshots[i+1]
		// A catalog's Revision counts its deletions. A snapshot is named before it is made, so its
		// name may lack a deletion: look two snapshots ahead.
		later := snapshots[min(i+2, len(snapshots)-1)]
		lastOfDay := p.Last/dayMillis != next.Last/dayMillis
		followsDeletion := p.Revision != snapshots[max(i-1, 0)].Revision
		if p.Revision != later.Revision && later.Last+keep+markDelay > now {
			dueAt(later.Last + keep + markDelay)
		} else if p.Last+keep <= now || !lastOfDay && !followsDeletion {
			expired = append(expired, p)
		} else {
			dueAt(p.Last + keep)
		}
	}

	bases, needed := l.ofKind(kindBase), 0
	for i := 1; i < len(bases); i++ {
		dueAt(bases[i].Last + keep)
		if bases[i].Last+keep <= now && !l.isBackdated(bases[i], now) {
			needed = i
		}
	}

	expired = append(expired, bases[:needed]...)
	for _, p := range l.ofKind(kindChanges) {
		if len(bases) > 0 && bases[needed].Last+keep <= now && p.To <= bases[needed].To {
			expired = append(expired, p)
		}
	}
	return expired, due
}

// isBackdated reports whether a base is dated clearly before a piece that precedes it in the log.
// The clock was behind when the base was taken, so the base may really be recent. If the other
// piece is dated in the future, that piece has the wrong time instead.
func (l *keyspaceHistory) isBackdated(base piece, now int64) bool {
	return slices.ContainsFunc(l.pieces, func(p piece) bool {
		precedes := p.To <= base.To && (p.Kind == kindChanges || p.Kind == kindBase)
		return precedes && p.Last > base.Last+ordinarySkew && !isFuture(p.Last, now)
	})
}
