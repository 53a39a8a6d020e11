package salvage_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/host/replica/owner"
	"flotilla/salvage"
)

func TestSnapshotsOfAnotherDirectoryAreNotUsed(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a", commit: 1, snapshot: "xyz"}, dirSpec{node: 2, log: "1a", commit: 1})
	check(t, owner.Mark(filepath.Join(cfg.Dirs[0], "snap"), catalog.Identity{NodeID: 1, Generation: 9}))
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "a" || !strings.Contains(fmt.Sprint(report.Notes), "another data directory") {
		t.Errorf("the state is %q, with the notes %q", got, report.Notes)
	}
}
