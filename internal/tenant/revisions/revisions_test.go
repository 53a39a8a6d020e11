package revisions

import (
	"testing"
	"time"
)

func TestFreshRevisionsRiseAndStayShort(t *testing.T) {
	var last int64
	for year := 2000; year <= 2056; year++ {
		now := time.Date(year, time.June, 1, 0, 0, 0, 0, time.UTC)
		fresh := Fresh(0, now)
		if fresh <= last || Long(fresh) {
			t.Errorf("in %d: %d after %d", year, fresh, last)
		}
		last = fresh
		if next := Fresh(0, now.Add(time.Second)); year >= 2026 && next < fresh+100_000 {
			t.Errorf("in %d a second has only %d revisions", year, next-fresh)
		}
		if ahead := Fresh(fresh+5, now); ahead < fresh+lead || Long(ahead) {
			t.Errorf("in %d, ahead of the clock: %d", year, ahead)
		}
		if old := Fresh(now.AddDate(0, -1, 0).UnixMicro(), now); old < now.UnixMicro() {
			t.Errorf("in %d, version 0.3 may have given out %d", year, old)
		}
	}
}
