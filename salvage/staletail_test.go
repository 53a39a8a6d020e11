package salvage_test

import (
	"testing"

	"flotilla/raft/wire"
	"flotilla/salvage"
)

// Node 1 led in term 1, and has a long tail that was never committed. The others have shortened their logs without a snapshot file.
func TestFileOfAMachineBeatsAStaleTail(t *testing.T) {
	stale := disk{node: 1, log: "1a 1x 1y 1z", commit: 1}
	sound := disk{node: 2, log: "1a 2b 2c 2d", commit: 4, compacted: 2}
	other := sound
	other.node = 3
	cfg := config(t, stale, sound, other)
	cfg.AcceptLoss = true
	cfg.Kept = func(dir string, _ wire.ClusterID) ([]salvage.Kept, error) {
		if dir == cfg.Dirs[0] {
			return nil, nil
		}
		return []salvage.Kept{file("abc", 2, nil)}, nil
	}
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "abcd" {
		t.Errorf("saved %q, but all three directories are intact and \"abcd\" was committed: %+v", got, report.Groups)
	}
}
