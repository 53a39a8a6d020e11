package backup

import (
	"testing"

	"flotilla"
)

// During a long outage of the bucket the times of commands get coarser, but each stays inside its mark.
func TestThinnedMarksCoverEveryCommand(t *testing.T) {
	var marks []mark
	for i := range int64(maxMarks) {
		marks = append(marks, mark{index: flotilla.Index(i + 1), revision: i + 1, first: i * markMillis, last: i * markMillis})
	}
	kept, next := thinned(marks), int64(0)
	for _, m := range kept {
		if m.first != next*markMillis || m.last != (m.revision-1)*markMillis || int64(m.index) != m.revision {
			t.Fatalf("the mark after command %d is %+v", next, m)
		}
		next = m.revision
	}
	if next != maxMarks || len(kept) > maxMarks/2 || len(kept) < maxMarks/8 {
		t.Errorf("%d marks are left, up to command %d", len(kept), next)
	}
}
