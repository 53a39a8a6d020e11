//go:build integration

package timeline

import (
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/revisions"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

func TestKeyspaceThatARecoveryHasRaisedOutlivesItsSuccessor(t *testing.T) {
	lastWrite := time.Date(2026, time.June, 1, 0, 0, 0, 0, time.UTC)
	raisedAt := func(d time.Duration) int64 { return revisions.Fresh(0, lastWrite.Add(d)) }
	recovered := &catalog.View{Groups: []catalog.Group{{Recovery: catalog.Recovery{Index: 9}}}}
	for _, c := range []struct {
		survivor, successor int64
		want                bool
	}{
		{raisedAt(time.Minute), raisedAt(-time.Minute), true},
		{raisedAt(-time.Hour), raisedAt(-time.Minute), false},
		{raisedAt(-time.Hour), 5, false}, // the name was deleted and created again
		{40, 5, false},
	} {
		end := contents.GroupEnd{Last: contents.Piece{Extent: records.Extent{Last: lastWrite.UnixMilli()}}, Revision: c.successor}
		if got := (survivors{revision: c.survivor}).hasOutlived(recovered, end); got != c.want {
			t.Errorf("%+v: %t", c, got)
		}
	}
}
