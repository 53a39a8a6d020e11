package salvage_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// diskState is a machine's state of group 1, with one letter for each entry.
func diskState(state string, term flotilla.Term, damage error) salvage.Kept {
	return salvage.Kept{
		Path:  state,
		Group: 1,
		Index: flotilla.Index(len(state)),
		Term:  term,
		Write: func(w io.Writer) error {
			_, err := io.WriteString(w, state)
			return errors.Join(err, damage)
		},
	}
}

func TestSaveLeavesOutTheStateOfADivergedReplica(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a 1b", commit: 2, snapshot: "XY"}, dirSpec{
		node:   2,
		log:    "1a 1b",
		commit: 2,
	})
	cfg.Kept = func(dir string, _ wire.ClusterID) ([]salvage.Kept, error) {
		return map[string][]salvage.Kept{cfg.Dirs[0]: {diskState("XYZ", 1, nil)}}[dir], nil
	}
	marker := hashcheck.MarkerPath(cfg.Dirs[0], 1)
	check(t, os.MkdirAll(filepath.Dir(marker), 0o700))
	check(t, os.WriteFile(marker, []byte("0\n"), 0o600))
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "ab" {
		t.Errorf("saved %q, want what the logs give: %+v", got, report)
	}

	check(t, os.WriteFile(marker, []byte("7\n"), 0o600))
	check(t, os.Remove(cfg.Archive))
	report, err = salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "XYZ" {
		t.Errorf("with the mark of another replica, saved %q: %+v", got, report)
	}
}

func TestSaveUsesTheFileOfAMachine(t *testing.T) {
	corrupted := dirSpec{node: 1, log: "1a 1rotten", corrupt: "rotten"}
	gap := dirSpec{node: 1, log: "1a 1b 1c 1d", commit: 3, compacted: 2}
	foreign := diskState("XYZ", 1, nil)
	foreign.Err = errors.New("of another cluster")
	quarantined := diskState("XYZ", 1, nil)
	quarantined.Doubtful = true
	for name, tc := range map[string]struct {
		disk  dirSpec
		files []salvage.Kept
		want  string
	}{
		"the log is damaged":      {corrupted, []salvage.Kept{diskState("A", 1, nil), diskState("AB", 1, nil)}, "AB"},
		"the log continues it":    {gap, []salvage.Kept{diskState("AB", 1, nil)}, "ABcd"},
		"the log knows its term":  {gap, []salvage.Kept{diskState("ABC", 0, nil)}, "ABCd"},
		"the log has as much":     {dirSpec{node: 1, log: "1a 1b", commit: 2}, []salvage.Kept{diskState("AB", 1, nil)}, "ab"},
		"the newest is damaged":   {corrupted, []salvage.Kept{diskState("AB?", 1, errors.New("a wrong bit")), diskState("AB", 1, nil)}, "AB"},
		"the newest was given up": {gap, []salvage.Kept{quarantined, diskState("AB", 1, nil)}, "ABcd"},
		"only that one is left":   {gap, []salvage.Kept{quarantined}, "XYZd"},
		"the newest is foreign":   {corrupted, []salvage.Kept{foreign, diskState("AB", 1, nil)}, "AB"},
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
			if notes := strings.Join(report.Notes, "\n"); strings.Contains(notes, "no snapshot reaches") {
				t.Errorf("a log that continues the file is said to be left out:\n%s", notes)
			}
		})
	}
}

// Node 1 led in term 1, and has a long tail that was never committed. The others have shortened
// their logs without a snapshot file.
func TestFileOfAMachineBeatsAStaleTail(t *testing.T) {
	stale := dirSpec{node: 1, log: "1a 1x 1y 1z", commit: 1}
	intact := dirSpec{node: 2, log: "1a 2b 2c 2d", commit: 4, compacted: 2}
	other := intact
	other.node = 3
	cfg := config(t, stale, intact, other)
	cfg.AcceptLoss = true
	cfg.Kept = func(dir string, _ wire.ClusterID) ([]salvage.Kept, error) {
		if dir == cfg.Dirs[0] {
			return nil, nil
		}
		return []salvage.Kept{diskState("abc", 2, nil)}, nil
	}
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "abcd" {
		t.Errorf("saved %q, but all three directories are intact and \"abcd\" was committed: %+v", got, report.Groups)
	}
}
