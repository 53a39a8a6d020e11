package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

const dayMillis = 24 * 60 * 60 * 1000

// applyRetention deletes the objects that are not needed to restore any moment within the retention
// period, and marks the groups that were deleted. It returns when the next object will expire if
// nothing more is uploaded, or the zero time. t is the backup's bucket with its settings, and view
// returns the present catalog.
//
// It looks at one group's history at a time, which is a History even if the group is not a
// keyspace. A history consists of pieces. A piece's extent describes it, and there Last is its time
// in Unix milliseconds. The kinds of pieces are:
//   - a base, which is a keyspace's whole state at the log index To;
//   - changes, which are a keyspace's commands up to To;
//   - a snapshot, which is the state of any other group, such as the catalog;
//   - two empty markers: records.KindEnded says when the group was found deleted, and
//     records.KindBegan keeps the time of a first base that has expired.
//
// expiredPieces has the rules. In this file, keep is the length of the retention period.
func applyRetention(ctx context.Context, pass retentionPass) (next time.Time, err error) {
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
func applyRetentionOnce(ctx context.Context, pass retentionPass) (next time.Time, _ error) {
	t := pass.target
	visit := func(history *History) error {
		pass.visit(ctx, history)
		return nil
	}
	for _, folder := range []string{records.KeyspacesFolder(t.timelineID, ""), records.GroupsFolder(t.timelineID)} {
		if err := eachHistory(ctx, t.bucket, t.timelineID, folder, visit); err != nil {
			return pass.nextExpiry, err
		}
	}
	return pass.nextExpiry, cmp.Or(t.bucket.Delete(ctx, pass.toDelete), pass.markerErr, pass.readErr)
}

// retentionPass is the state of one call of applyRetentionOnce.
type retentionPass struct {
	target *target
	view   func() *catalog.View
	now    retentionTime
	// reportDamage is told of a base that proves to be damaged.
	reportDamage func(pieceID)

	// toDelete has the keys of the expired objects.
	toDelete []string
	// nextExpiry is when the next object will expire, or zero if none will.
	nextExpiry time.Time
	// markerErr is the first failure to write a marker, and readErr the first to read a base.
	markerErr, readErr error
}

// visit writes the markers that one history needs, and adds its expired objects to r.toDelete.
func (r *retentionPass) visit(ctx context.Context, history *History) {
	// A group that this catalog has never contained does not count as deleted.
	deleted := isDeleted(r.view(), history.pieces[0].Group)
	if deleted {
		r.markEnded(ctx, history)
	}

	expired, due, err := r.safelyExpired(ctx, history, deleted)
	r.readErr = cmp.Or(r.readErr, err)
	partlyExpired := len(expired) > 0 && len(expired) < len(history.pieces)
	if partlyExpired && expired[0].Kind == records.KindBase && len(history.ofKind(records.KindBegan)) == 0 {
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
		r.toDelete = append(r.toDelete, p.object.Key)
	}
	at := time.UnixMilli(due)
	if due != 0 && (r.nextExpiry.IsZero() || at.Before(r.nextExpiry)) {
		r.nextExpiry = at
	}
}

// markEnded writes the end marker of a deleted group and adds it to history, unless it has one. A
// marker in the future does not count, or a clock that was ahead would keep the data for that long.
func (r *retentionPass) markEnded(ctx context.Context, history *History) {
	now := r.now.wall.UnixMilli()
	isMarker := func(p piece) bool { return p.Kind == records.KindEnded && !isFuture(p.Last, now) }
	if slices.ContainsFunc(history.pieces, isMarker) {
		return
	}
	ended := records.Extent{
		Kind:  records.KindEnded,
		Group: history.pieces[0].Group,
		Name:  history.pieces[0].Name,
		First: now,
		Last:  now,
	}
	if r.putMarker(ctx, ended) {
		history.pieces = append(history.pieces, piece{Extent: ended})
	}
}

// putMarker stores a marker, and reports whether it has. After one failure it tries no others.
func (r *retentionPass) putMarker(ctx context.Context, e records.Extent) bool {
	if r.markerErr == nil {
		r.markerErr = putEmpty(ctx, r.target, e)
	}
	return r.markerErr == nil
}

// putEmpty stores an object whose name carries all its information.
func putEmpty(ctx context.Context, t *target, e records.Extent) error {
	return t.putPiece(ctx, e, func(*records.ObjectWriter) error { return nil })
}

// safelyExpired is like expiredPieces, but first verifies the oldest base that stays, since restores will
// depend on it once the older bases are gone. If that base is damaged, the expired pieces are
// computed again as if it did not exist.
func (r *retentionPass) safelyExpired(
	ctx context.Context,
	history *History,
	deleted bool,
) (expired []piece, due int64, _ error) {
	t, now := r.target, r.now.slowest
	expired, due = expiredPieces(history, deleted, now.UnixMilli(), t.keep().Milliseconds())
	bases := history.ofKind(records.KindBase)
	expiredBases := len((&History{expired}).ofKind(records.KindBase))
	if expiredBases == 0 || expiredBases == len(bases) {
		return expired, due, nil
	}

	oldestKept := bases[expiredBases].object
	folder := t.reader()
	var bad []records.LocatedSection
	sections, err := folder.indexOf(ctx, oldestKept)
	if err == nil {
		bad, err = badSections(ctx, folder.bucket, oldestKept.Key, sections)
	}

	switch {
	case len(bad) > 0 || errors.Is(err, ErrDamaged) || errors.Is(err, ErrForeign):
		r.reportDamage(bases[expiredBases].id())
		rest := slices.DeleteFunc(slices.Clone(history.pieces), func(p piece) bool {
			return p.object == oldestKept
		})
		return r.safelyExpired(ctx, &History{rest}, deleted)
	case errors.Is(err, storage.ErrArchived):
		return nil, due, nil // The base is in cold storage. Keep everything; the audit warns of it.
	case err != nil:
		return nil, due, fmt.Errorf("read %s: %w", oldestKept.Key, err)
	}
	return expired, due, nil
}

// expiredPieces returns the pieces that can be deleted at the time now, in the order in which to delete
// them. due is when more pieces will expire, or 0 for never. The rules are:
//   - A keyspace keeps its last base from before now-keep, and everything that follows that base.
//   - A deleted group follows the same rules until keep has passed since its end marker. Then all
//     of its pieces expire.
//   - The catalog keeps each snapshot that was the newest at some time within keep. Only that one
//     has the settings of its time, and perhaps the last trusted CAs of a deleted keyspace. It also
//     keeps those that they build on (see keepAnchors).
//   - Any other group keeps its newest snapshot, and the last one of each day within keep.
func expiredPieces(history *History, deleted bool, now, keep int64) (expired []piece, due int64) {
	x := expirySearch{now: now, keep: keep}
	endMarkers := history.ofKind(records.KindEnded)
	for _, p := range endMarkers {
		x.dueAt(p.Last + keep)
		if deleted && p.Last+keep <= now {
			// Everything has expired. The end marker goes last, so that an interrupted deletion
			// still finds it.
			isEndMarker := func(p piece) bool { return p.Kind == records.KindEnded }
			others := slices.DeleteFunc(slices.Clone(history.pieces), isEndMarker)
			return slices.Concat(others, endMarkers), 0
		}
	}
	x.addSnapshots(history)
	x.addBasesAndChanges(history)
	return x.expired, x.due
}

// expirySearch collects the results of expiredPieces. Its times are in milliseconds.
type expirySearch struct {
	now, keep int64
	expired   []piece
	due       int64
}

// dueAt lowers x.due to the given time, if that lies in the future.
func (x *expirySearch) dueAt(at int64) {
	if at > x.now && (x.due == 0 || at < x.due) {
		x.due = at
	}
}

// addSnapshots finds the expired snapshots of a group that is not a keyspace.
func (x *expirySearch) addSnapshots(history *History) {
	// A deleted keyspace stays for keep after its end marker was written, and the last catalog that
	// describes it must stay as long. But the marker is written some time after the deletion. The
	// backup's maintenance must first sort the uploads into the groups' folders, and then run
	// applyRetention. That takes less than half of keep, and at most a few hours. markDelay is an
	// upper bound on this delay. It leaves time for a run of diffs, which expires as one, so that
	// no catalog stays for more than twice keep after it was replaced.
	markDelay := min(x.keep-runLength(time.Duration(x.keep)*time.Millisecond).Milliseconds(), dayMillis)
	snapshots := history.ofKind(records.KindSnapshot)
	expired := make([]bool, len(snapshots))
	for i := 0; i+1 < len(snapshots); i++ {
		p, next := snapshots[i], snapshots[i+1]
		var keptUntil int64
		if p.Group == wire.MetadataGroup {
			keptUntil = next.Last + x.keep + markDelay
		} else if p.Last/dayMillis != next.Last/dayMillis {
			keptUntil = p.Last + x.keep
		}
		if keptUntil > x.now {
			x.dueAt(keptUntil)
		} else {
			expired[i] = true
		}
	}

	keepAnchors(snapshots, expired)
	for i, p := range snapshots {
		if expired[i] {
			x.expired = append(x.expired, p)
		}
	}
}

// addBasesAndChanges finds the expired pieces of a keyspace.
//
// It looks for the last base from before the retention period. The older bases expire, and so do
// the changes that this base already contains. For example, with keep at 7 days and bases that are
// 12, 9 and 3 days old, only the first expires. The second is needed to restore the moments from 7
// to 3 days ago.
func (x *expirySearch) addBasesAndChanges(history *History) {
	now, keep := x.now, x.keep
	bases, firstKept := history.ofKind(records.KindBase), 0
	for i := 1; i < len(bases); i++ {
		x.dueAt(bases[i].Last + keep)
		if bases[i].Last+keep <= now && !isBackdated(history, bases[i], now) {
			firstKept = i
		}
	}

	x.expired = append(x.expired, bases[:firstKept]...)
	if len(bases) == 0 || bases[firstKept].Last+keep > now {
		return
	}
	for _, p := range history.ofKind(records.KindChanges) {
		if p.To <= bases[firstKept].To {
			x.expired = append(x.expired, p)
		}
	}
}

// isBackdated reports whether a base is dated clearly before a piece that precedes it in the log.
// The clock was behind when the base was taken, so the base may really be recent. If the other
// piece is dated in the future, that piece has the wrong time instead.
func isBackdated(history *History, base piece, now int64) bool {
	return slices.ContainsFunc(history.pieces, func(p piece) bool {
		precedes := p.To <= base.To && (p.Kind == records.KindChanges || p.Kind == records.KindBase)
		return precedes && p.Last > base.Last+ordinarySkew && !isFuture(p.Last, now)
	})
}
