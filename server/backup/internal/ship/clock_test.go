//go:build integration

package ship

import (
	"testing"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

func TestRetentionGoesByNoBaseThatIsDatedTooEarly(t *testing.T) {
	const now, keep = 100 * contents.DayMillis, 7 * contents.DayMillis
	for name, tc := range map[string]struct {
		change, base int64
		expired      int
	}{
		"both are old":             {now - 9*contents.DayMillis, now - 8*contents.DayMillis, 2},
		"the base is backdated":    {now - contents.DayMillis, now - 50*contents.DayMillis, 0},
		"the change is in a while": {now + 50*contents.DayMillis, now - 8*contents.DayMillis, 2},
	} {
		l := contents.History{Pieces: []contents.Piece{
			{Kind: records.KindBase, To: 1, Last: now - 60*contents.DayMillis},
			{Kind: records.KindChanges, From: 1, To: 2, Last: tc.change},
			{Kind: records.KindBase, To: 2, Last: tc.base},
		}}
		if expired, _ := ExpiredPieces(&l, false, now, keep); len(expired) != tc.expired {
			t.Errorf("%s: %d pieces expire, want %d", name, len(expired), tc.expired)
		}
	}
}
