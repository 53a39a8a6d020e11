package ship

import (
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Under turnover each saved catalog shows a deletion. It outlasts the keyspace that was deleted,
// but not by a day if the retention is short.
func TestCatalogsOfDeletionsFollowTheRetention(t *testing.T) {
	const catalogs = 100
	for keep, kept := range map[time.Duration]time.Duration{
		20 * time.Minute: 35 * time.Minute,
		240 * time.Hour:  264 * time.Hour,
	} {
		var l contents.History
		step := kept.Milliseconds() / (catalogs / 2)
		for i := range int64(catalogs) {
			l.Pieces = append(l.Pieces, contents.Piece{
				Kind: records.KindSnapshot, To: wire.Index(i), Revision: i, Last: i * step,
			})
		}
		// The half that is younger stays, and so does the last catalog before it.
		expired, _ := ExpiredPieces(&l, false, catalogs*step-1, keep.Milliseconds())
		if len(expired) != catalogs/2-1 {
			t.Errorf("with a retention of %v, %d of %d catalogs go; want those older than %v",
				keep, len(expired), catalogs, kept)
		}
	}
}

// After one deletion the catalog goes on changing. The catalogs around the deletion stay for as
// long as the deleted keyspace may, and no longer. The mark in a name may be one catalog late.
func TestCatalogsOfTheLastDeletionExpire(t *testing.T) {
	const hour, keep = contents.DayMillis / 24, 3 * contents.DayMillis
	const lastWithKeyspace = 5
	for _, firstMarked := range []int64{lastWithKeyspace + 1, lastWithKeyspace + 2} {
		var history contents.History
		for hours := range int64(10 * 24) {
			now := hours * hour
			e := records.Extent{Kind: records.KindSnapshot, To: wire.Index(hours), Last: now}
			if hours >= firstMarked {
				e.Revision = 1
			}
			history.Pieces = append(history.Pieces, contents.Piece{Extent: e})
			if hours < firstMarked {
				continue // The first pass of the retention comes after the deletion.
			}
			expired, _ := ExpiredPieces(&history, false, now, keep)
			history.Pieces = slices.DeleteFunc(history.Pieces, func(p contents.Piece) bool {
				return slices.ContainsFunc(expired, func(x contents.Piece) bool { return x.To == p.To })
			})

			isKept := slices.ContainsFunc(history.Pieces, func(p contents.Piece) bool { return p.To == lastWithKeyspace })
			if want := now < (lastWithKeyspace+1)*hour+keep+contents.DayMillis; isKept != want {
				t.Fatalf("with the mark from catalog %d on, after %d hours the keyspace's last catalog is kept: %v",
					firstMarked, hours, isKept)
			}
		}
	}
}

func TestEveryCatalogButOnlyADailyCopyOfKVIsKept(t *testing.T) {
	const hour, days = contents.DayMillis / 24, 3
	for group, want := range map[wire.GroupID]int{wire.MetadataGroup: 24 * days, 1: days} {
		var history contents.History
		for hours := range int64(24 * days) {
			e := records.Extent{Kind: records.KindSnapshot, Group: group, To: wire.Index(hours), Last: hours * hour}
			history.Pieces = append(history.Pieces, contents.Piece{Extent: e})
		}
		expired, _ := ExpiredPieces(&history, false, days*contents.DayMillis, 30*contents.DayMillis)
		if kept := len(history.Pieces) - len(expired); kept != want {
			t.Errorf("group %d keeps %d snapshots, want %d", group, kept, want)
		}
	}
}
