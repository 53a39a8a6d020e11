package contents

import (
	"testing"

	"flotilla/catalog"
)

// If an import counted as deleted, its end could hide a deletion from the retention.
func TestSweepChangesNoCountOfDeletions(t *testing.T) {
	imports := []catalog.Import{{ID: 2}}
	before := &catalog.View{Groups: []catalog.Group{{}, {ID: 1, Deleted: true}, {ID: 3}}, Imports: imports}
	after := &catalog.View{Groups: []catalog.Group{{}, {ID: 3}}, Imports: imports, Spent: 4}
	if deletionCount(before) != 1 || deletionCount(after) != 1 {
		t.Errorf("one deletion counts as %d, and as %d after the sweep", deletionCount(before), deletionCount(after))
	}
}
