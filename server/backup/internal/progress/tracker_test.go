package progress

import (
	"testing"

	"flotilla"
)

// During a long outage of the bucket the times of commands get coarser, but each stays inside its
// applied point.
func TestThinnedAppliedPointsCoverEveryCommand(t *testing.T) {
	var appliedPoints []AppliedPoint
	for i := range int64(maxAppliedPoints) {
		appliedPoints = append(appliedPoints, AppliedPoint{
			Index:    flotilla.Index(i + 1),
			Revision: i + 1,
			First:    i * AppliedPointMillis,
			Last:     i * AppliedPointMillis,
		})
	}

	kept, next := thinned(appliedPoints), int64(0)
	for _, m := range kept {
		if m.First != next*AppliedPointMillis ||
			m.Last != (m.Revision-1)*AppliedPointMillis ||
			int64(m.Index) != m.Revision {
			t.Fatalf("the mark after command %d is %+v", next, m)
		}
		next = m.Revision
	}
	if next != maxAppliedPoints || len(kept) > maxAppliedPoints/2 || len(kept) < maxAppliedPoints/8 {
		t.Errorf("%d marks are left, up to command %d", len(kept), next)
	}
}

// A keyspace that is written between any two rounds never leaves the open groups.
func TestTheLagBeginsAgainOnceAllIsShipped(t *testing.T) {
	var l tracker
	l.Reset(1)
	l.Applied(7, 1, 1, 1000)
	l.Merge(1, []Position{{Group: 7, Name: "a", Index: 1, Revision: 1, Shipped: 5000, BaseAt: 5000}})
	l.Applied(7, 2, 2, 6000)
	l.Applied(7, 3, 3, 9000)
	if _, _, since := l.Position(7); since != 6000 {
		t.Errorf("the backup is behind since %d, want the time of the first command that it lacks", since)
	}
}
