package revisions

import (
	"testing"
	"time"

	"flotilla/raft/wire"
)

// A restore that comes a second later leaves room for a million further ids and entries, whatever
// the clock says and however far the saved numbers are ahead of it.
func TestLaterLeapsGoFurther(t *testing.T) {
	for _, year := range []int{2000, 2027, 2249} {
		saved := time.Date(year, time.March, 1, 0, 0, 0, 0, time.UTC)
		for _, known := range []uint64{0, 1_000_003, uint64(saved.AddDate(0, 1, 0).UnixMicro())} {
			first := Leap{At: saved.Add(time.Hour), Saved: saved}
			second := Leap{At: first.At.Add(time.Second), Saved: saved}
			for what, numbers := range map[string][2]uint64{
				"ids":     {uint64(first.GroupID(wire.GroupID(known))), uint64(second.GroupID(wire.GroupID(known)))},
				"indexes": {uint64(first.Index(wire.Index(known))), uint64(second.Index(wire.Index(known)))},
			} {
				if numbers[0] < known+safetyMargin || numbers[1] < numbers[0]+1_000_000 || numbers[1] >= 1<<53 {
					t.Errorf("in %d, the %s go from %d to %d", year, what, known, numbers)
				}
			}
		}
	}
}
