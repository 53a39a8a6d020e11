package salvage_test

import (
	"io"
	"strings"
	"syscall"
	"testing"

	"flotilla/raft/wire"
	"flotilla/salvage"
)

func TestFailedReadIsRepeatedAndNamed(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a 1b 1c", commit: 3, compacted: 2})
	cfg.AcceptLoss, cfg.Replace = true, true
	for failures, stays := range map[int]bool{1: false, 100: true} {
		k := diskState("AB", 1, nil)
		write := k.Write
		k.Write = func(w io.Writer) error {
			failures--
			if failures >= 0 {
				return syscall.EIO
			}
			return write(w)
		}
		cfg.Kept = func(string, wire.ClusterID) ([]salvage.Kept, error) { return []salvage.Kept{k}, nil }
		report, err := salvage.Save(t.Context(), cfg)
		named := strings.Contains(strings.Join(report.Notes, "\n"), "unreadable, perhaps temporarily")
		if (err != nil) != stays || report.Unreadable != stays || named != stays {
			t.Errorf("the error stays: %v; %v, %+v", stays, err, report)
		}
	}
}
