//go:build integration

package progress

import (
	"testing"
	"time"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

func TestTimesInTheFutureHoldNothingUp(t *testing.T) {
	now := time.Now().UnixMilli()
	future := now + contents.DayMillis
	x := contents.WithoutFutureTimes(records.Watermark{To: 5, Until: future, Seen: now}, now)
	if x != (records.Watermark{To: 5, Seen: now}) {
		t.Errorf("watermark %+v", x)
	}
	for shipped, want := range map[int64]bool{future: true, now: false, now - contents.DayMillis: true} {
		if got := (Position{BaseAt: future, Shipped: shipped}).SnapshotOlderThan(time.Hour); got != want {
			t.Errorf("a snapshot of %d ms from now is due: %v", shipped-now, got)
		}
	}
}
