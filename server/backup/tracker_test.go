package backup

import (
	"testing"

	"flotilla"
)

// During a long outage of the bucket the times of commands get coarser, but each stays inside its
// applied point.
func TestThinnedAppliedPointsCoverEveryCommand(t *testing.T) {
	var appliedPoints []appliedPoint
	for i := range int64(maxAppliedPoints) {
		appliedPoints = append(appliedPoints, appliedPoint{
			index:    flotilla.Index(i + 1),
			revision: i + 1,
			first:    i * appliedPointMillis,
			last:     i * appliedPointMillis,
		})
	}

	kept, next := thinned(appliedPoints), int64(0)
	for _, m := range kept {
		if m.first != next*appliedPointMillis ||
			m.last != (m.revision-1)*appliedPointMillis ||
			int64(m.index) != m.revision {
			t.Fatalf("the mark after command %d is %+v", next, m)
		}
		next = m.revision
	}
	if next != maxAppliedPoints || len(kept) > maxAppliedPoints/2 || len(kept) < maxAppliedPoints/8 {
		t.Errorf("%d marks are left, up to command %d", len(kept), next)
	}
}

// A keyspace that is written between any two rounds never leaves the open groups.
func TestTheLagBeginsAgainOnceAllIsShipped(t *testing.T) {
	var l tracker
	l.reset(1)
	l.applied(7, 1, 1, 1000)
	l.merge(1, []position{{Group: 7, Name: "a", Index: 1, Revision: 1, Shipped: 5000, BaseAt: 5000}})
	l.applied(7, 2, 2, 6000)
	l.applied(7, 3, 3, 9000)
	if _, _, since := l.position(7); since != 6000 {
		t.Errorf("the backup is behind since %d, want the time of the first command that it lacks", since)
	}
}
