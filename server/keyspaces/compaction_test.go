package keyspaces

import (
	"slices"
	"testing"
	"time"

	"flotilla/mvcc/mvccwire"
)

func TestAutoCompactionKeepsItsRetention(t *testing.T) {
	hourly := []int64{10, 20, 20, 30, 30, 30, 30}
	for _, x := range []struct {
		retention Retention
		obsolete  int64
		want      []int64
	}{
		{Retention{Age: 2 * time.Hour}, 1, []int64{0, 0, 10, 20, 0, 30, 0}},
		{Retention{Revisions: 15}, 1, []int64{0, 5, 0, 15, 0, 0, 0}},
		{Retention{Age: 2 * time.Hour, Revisions: 5}, 1, []int64{0, 0, 10, 20, 0, 25, 0}},
		{Retention{Age: time.Hour}, 0, []int64{0, 0, 0, 0, 0, 0, 0}},
	} {
		var line timeline
		var got []int64
		s, now := mvccwire.Summary{Size: 100 + x.obsolete, SizeInUse: 100}, time.Now()
		for _, s.Revision = range hourly {
			got = append(got, line.due(x.retention, s, now))
			s.Compacted, now = slices.Max(got), now.Add(time.Hour)
		}
		if !slices.Equal(got, x.want) || len(line) != 1 {
			t.Errorf("%+v: compactions at %v, and %d sightings left", x, got, len(line))
		}
	}
}
