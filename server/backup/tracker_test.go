package backup

import (
	"testing"

	"flotilla"
)

// During a long outage of the bucket the times of commands get coarser, but each stays inside its applied point.
func TestThinnedAppliedPointsCoverEveryCommand(t *testing.T) {
	var appliedPoints []appliedPoint
	for i := range int64(maxAppliedPoints) {
		appliedPoints = append(appliedPoints, appliedPoint{index: flotilla.Index(i + 1), revision: i + 1, first: i * appliedPointMillis, last: i * appliedPointMillis})
	}
	kept, next := thinned(appliedPoints), int64(0)
	for _, m := range kept {
		if m.first != next*appliedPointMillis || m.last != (m.revision-1)*appliedPointMillis || int64(m.index) != m.revision {
			t.Fatalf("the mark after command %d is %+v", next, m)
		}
		next = m.revision
	}
	if next != maxAppliedPoints || len(kept) > maxAppliedPoints/2 || len(kept) < maxAppliedPoints/8 {
		t.Errorf("%d marks are left, up to command %d", len(kept), next)
	}
}
