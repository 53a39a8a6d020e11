package salvage_test

import (
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/salvage"
)

func TestSaveIsRefusedOnlyIfItDoesNotFit(t *testing.T) {
	const state, scratch = 10_000, 5000
	cfg := config(t, dirSpec{node: 1, log: "1" + strings.Repeat("a", state), commit: 1})
	cfg.AcceptLoss, cfg.Replace = true, true
	for free, fits := range map[int64]bool{2*state + scratch: false, 2*state + scratch + 4096: true} {
		used, begun := int64(0), false
		cfg.NewMachine = func(flotilla.GroupID, string) (flotilla.StateMachine, error) {
			used = scratch
			return &commandLog{}, nil
		}
		cfg.FreeSpace = func(string) (int64, error) { return free - used, nil }
		cfg.Progress = func(salvage.Group) { begun = true }
		_, err := salvage.Save(t.Context(), cfg)
		if begun != fits || (err == nil) != fits || fileutil.IsDiskFull(err) == fits {
			t.Errorf("with %d bytes free: begun %v, %v", free, begun, err)
		}
	}
}
