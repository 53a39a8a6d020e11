package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
)

const dayMillis = 24 * 60 * 60 * 1000

// applyRetention deletes what no kept moment needs, and marks the groups that were deleted. It
// returns when the next object will be due if nothing is shipped, or the zero time. view returns
// the present catalog.
func applyRetention(
	ctx context.Context,
	t *target,
	view func() *catalog.View,
	now time.Time,
) (next time.Time, err error) {
	next, err = applyRetentionOnce(ctx, t, view, now)
	if err != nil { // a full bucket accepts the marker objects only after the first deletions
		next, err = applyRetentionOnce(ctx, t, view, now)
	}
	return next, err
}

// applyRetentionOnce continues if it cannot write a marker object, and then deletes all that does
// not depend on one.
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
		// a group that this catalog has never contained does not count as deleted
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
		if len(expired) > 0 &&
			len(expired) < len(l.pieces) &&
			expired[0].Kind == kindBase &&
			len(l.ofKind(kindBegan)) == 0 {
			// without it, the moments that go would seem to be those of an earlier keyspace of
			// this name
			began := expired[0].extent
			began.Kind = kindBegan
			if !putMarker(began) {
				expired = expired[1:] // the first base says the same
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
	return putObject(ctx, t.bucket, e.key(t.cluster), t.writer(), func(*objectWriter) error {
		return nil
	})
}

// safelyExpired returns the same as expired, but reads a base back before it lets the older ones
// go. A damaged one counts as absent.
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
	case err != nil:
		return nil, due, fmt.Errorf("read %s: %w", next.Key, err)
	}
	return expired, due, nil
}

// expired returns the pieces that can go at the time now, in the order in which to delete them, and
// when more can. due is 0 for never.
//
// The moments since now-keep need the last base before then, and all that follows it. A deleted
// group keeps that much until keep has passed since its end. Of the snapshots of a group that is
// not a keyspace, the newest stays, and the last of each day within keep. So do the catalogs on
// both sides of a deletion, because the earlier one has the last trust and settings of that
// keyspace.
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

	// A keyspace stays for keep after its end was marked. That follows the deletion within one
	// sorting and one run of the retention, so within half of keep, and within a few hours.
	snapshots := l.ofKind(kindSnapshot)
	markDelay := min(keep, dayMillis)
	for i := 0; i+1 < len(snapshots); i++ {
		p, next := snapshots[i], snapshots[i+1]
		// a snapshot is named before it is made, so its name may lack a deletion
		later := snapshots[min(i+2, len(snapshots)-1)]
		if p.Revision != later.Revision && later.Last+keep+markDelay > now {
			dueAt(later.Last + keep + markDelay)
		} else if p.Last+keep <= now ||
			p.Last/dayMillis == next.Last/dayMillis && p.Revision == snapshots[max(i-1, 0)].Revision {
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

// isBackdated reports whether a base is dated clearly before something that precedes it. Its clock
// was behind then, and it may be of today. A time in the future is the wrong one of the two.
func (l *keyspaceHistory) isBackdated(base piece, now int64) bool {
	return slices.ContainsFunc(l.pieces, func(p piece) bool {
		precedes := p.To <= base.To && (p.Kind == kindChanges || p.Kind == kindBase)
		return precedes && p.Last > base.Last+ordinarySkew && !isFuture(p.Last, now)
	})
}
