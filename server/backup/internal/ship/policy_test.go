//go:build integration

package ship

import (
	"slices"
	"testing"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// The gap between the two would look like a loss.
func TestCatalogsAroundADeletionExpireTogether(t *testing.T) {
	const keep, days = 3 * contents.DayMillis, 20
	var history contents.History
	for day := range int64(days) {
		now := day * contents.DayMillis
		for hour := range int64(3) {
			e := records.Extent{
				Kind: records.KindSnapshot,
				To:   wire.Index(3*day + hour),
				Last: now + hour*time.Hour.Milliseconds(),
			}
			if e.To > 3 {
				e.Revision = 1
			}
			history.Pieces = append(history.Pieces, contents.Piece{Extent: e})
		}
		expired, _ := ExpiredPieces(&history, false, now+contents.DayMillis/2, keep)
		history.Pieces = slices.DeleteFunc(history.Pieces, func(p contents.Piece) bool {
			return slices.ContainsFunc(expired, func(x contents.Piece) bool { return x.To == p.To })
		})

		for i, p := range history.Pieces[1:] {
			if before := history.Pieces[i]; before.Revision != p.Revision && before.To+1 != p.To {
				t.Fatalf("on day %d the deletion lies between the catalogs %d and %d", day, before.To, p.To)
			}
		}
	}
}
