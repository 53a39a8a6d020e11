package salvage_test

import (
	"errors"
	"io"
	"strings"
	"testing"

	"flotilla/raft/wire"
	"flotilla/salvage"
)

// repairable is a damaged file. Each question mark in its state stands for a part that no other
// file has.
func repairable(state string) salvage.Kept {
	k := diskState(state, 1, errors.New("a wrong bit"))
	k.Rescue = func(w io.Writer, _ []string) (loss salvage.Loss, err error) {
		if n := strings.Count(state, "?"); n > 0 {
			loss = salvage.Loss{
				Keys:  [][]byte{[]byte("k")},
				Notes: []string{"some is gone"},
				Share: float64(n) / float64(len(state)),
			}
			loss.Finish = [][]byte{[]byte("!")}
		}
		_, err = io.WriteString(w, state)
		return loss, err
	}
	return k
}

func TestSaveRepairsDamagedFiles(t *testing.T) {
	corrupted := dirSpec{node: 1, log: "1a 1rotten", corrupt: "rotten"}
	gap := dirSpec{node: 1, log: "1a 1b 1c 1d", commit: 3, compacted: 2}
	for name, tc := range map[string]struct {
		disk  dirSpec
		files []salvage.Kept
		want  string
	}{
		"an older one becomes whole": {gap, []salvage.Kept{repairable("A?C"), repairable("AB")}, "ABcd"},
		"a key is gone":              {gap, []salvage.Kept{repairable("??C"), repairable("A?C")}, "A?Cd!"},
		"the log's tail has all":     {dirSpec{node: 1, log: "1a 1b 1c", commit: 1}, []salvage.Kept{repairable("A?C")}, "abc"},
		"most is gone":               {corrupted, []salvage.Kept{repairable("??C"), diskState("AB", 1, nil)}, "AB"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config(t, tc.disk)
			cfg.AcceptLoss = true
			cfg.Kept = func(string, wire.ClusterID) ([]salvage.Kept, error) { return tc.files, nil }
			report, err := salvage.Save(t.Context(), cfg)
			check(t, err)
			if got := saved(t, cfg.Archive); got != tc.want {
				t.Errorf("saved %q, want %q: %+v", got, tc.want, report)
			}
			g, named := report.Groups[1], strings.Contains(strings.Join(report.Notes, "\n"), `the key "k" is gone`)
			lossy := strings.Contains(tc.want, "?")
			if g.Damaged != lossy || named != lossy || lossy && g.Verdict != salvage.Incomplete {
				t.Errorf("the report: %+v", report)
			}
		})
	}
}
