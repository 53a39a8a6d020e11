package ship

import (
	"slices"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// expirySearch collects the results of ExpiredPieces. Its times are in milliseconds.
type expirySearch struct {
	now, keep int64
	expired   []contents.Piece
	due       int64
}

// ExpiredPieces returns the pieces that can be deleted at the time now, in the order in which to
// delete them. keep is the retention period, and due is when more pieces will expire, or 0 for
// never. The rules are:
//   - A keyspace keeps its last base from before now-keep, and everything that follows that base.
//   - A deleted group follows the same rules until its end marker is older than keep. Then all of
//     its pieces expire.
//   - The catalog keeps each snapshot that was the newest at some time within keep. Only that one
//     contains the settings of its time, and perhaps the last trusted CAs of a deleted keyspace. It
//     also keeps their anchors (contents.KeepAnchors).
//   - Any other group keeps its newest snapshot, and the last one of each day within keep.
func ExpiredPieces(history *contents.History, deleted bool, now, keep int64) (expired []contents.Piece, due int64) {
	x := expirySearch{now: now, keep: keep}
	endMarkers := history.OfKind(records.KindEnded)
	for _, p := range endMarkers {
		x.dueAt(p.Last + keep)
		if deleted && p.Last+keep <= now {
			// The end marker is deleted last, so that the next pass still finds it after an
			// interruption.
			isEndMarker := func(p contents.Piece) bool { return p.Kind == records.KindEnded }
			others := slices.DeleteFunc(slices.Clone(history.Pieces), isEndMarker)
			return slices.Concat(others, endMarkers), 0
		}
	}
	x.addSnapshots(history)
	x.addBasesAndChanges(history)
	return x.expired, x.due
}

// dueAt lowers x.due to the given time, if that lies in the future.
func (x *expirySearch) dueAt(at int64) {
	if at > x.now && (x.due == 0 || at < x.due) {
		x.due = at
	}
}

// addSnapshots finds the expired snapshots of a group that is not a keyspace.
func (x *expirySearch) addSnapshots(history *contents.History) {
	// A deleted keyspace stays for keep after its end marker is written, and the last catalog that
	// describes it must stay as long. But the marker is written only after the next sorting and the
	// next pass of the retention. That takes less than half of keep, and at most a few hours.
	// markDelay is an upper bound on this delay. It leaves time for a run of diffs, which expires
	// as one, so that no catalog stays for more than twice keep after it was replaced.
	markDelay := min(x.keep-RunLength(time.Duration(x.keep)*time.Millisecond).Milliseconds(), contents.DayMillis)
	snapshots := history.OfKind(records.KindSnapshot)
	expired := make([]bool, len(snapshots))
	for i := 0; i+1 < len(snapshots); i++ {
		p, next := snapshots[i], snapshots[i+1]
		var keptUntil int64
		if p.Group == wire.MetadataGroup {
			keptUntil = next.Last + x.keep + markDelay
		} else if p.Last/contents.DayMillis != next.Last/contents.DayMillis {
			keptUntil = p.Last + x.keep
		}
		if keptUntil > x.now {
			x.dueAt(keptUntil)
		} else {
			expired[i] = true
		}
	}

	contents.KeepAnchors(snapshots, expired)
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
func (x *expirySearch) addBasesAndChanges(history *contents.History) {
	now, keep := x.now, x.keep
	bases, firstKept := history.OfKind(records.KindBase), 0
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
	for _, p := range history.OfKind(records.KindChanges) {
		if p.To <= bases[firstKept].To {
			x.expired = append(x.expired, p)
		}
	}
}

// isBackdated reports whether a base is dated clearly before a piece that precedes it in the log.
// The clock was behind when the base was taken, so the base may really be recent. If the other
// piece is dated in the future, its time is the wrong one instead.
func isBackdated(history *contents.History, base contents.Piece, now int64) bool {
	return slices.ContainsFunc(history.Pieces, func(p contents.Piece) bool {
		precedes := p.To <= base.To && (p.Kind == records.KindChanges || p.Kind == records.KindBase)
		return precedes && p.Last > base.Last+contents.OrdinarySkew && !contents.IsFuture(p.Last, now)
	})
}
