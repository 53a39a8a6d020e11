package salvage_test

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/salvage"
	"flotilla/snapshotstream/archive"
)

var histories = map[string]struct {
	disks  []dirSpec
	state  string
	result salvage.Verdict
}{
	"past the stored commit": {[]dirSpec{{node: 1, log: "1a 1b 1c", commit: 1}}, "abc", salvage.Uncertain},
	"majority":               {[]dirSpec{{node: 1, log: "1a 1b", commit: 2}, {node: 2, log: "1a 1b 1c", commit: 1}}, "abc", salvage.Complete},
	"term before length":     {[]dirSpec{{node: 1, log: "1a 1x 1y", commit: 1}, {node: 2, log: "1a 2b", commit: 1}}, "ab", salvage.Complete},
	"commit before term":     {[]dirSpec{{node: 1, log: "1a 2b", commit: 2}, {node: 2, log: "1a 3x 3y", commit: 1}}, "ab", salvage.Complete},
	"one node twice":         {[]dirSpec{{node: 1, log: "1a"}, {node: 1, log: "1a"}}, "a", salvage.Uncertain},
	"replaced disk":          {[]dirSpec{{node: 1, log: "1a"}, {node: 2, log: "1a", replaced: true}}, "a", salvage.Uncertain},
	"voter being added":      {[]dirSpec{{node: 1, log: "1a 1+", commit: 1}, {node: 2, log: "1a"}}, "a", salvage.Uncertain},
	"never written":          {[]dirSpec{{node: 1}, {node: 2}}, "", salvage.Complete},
	"snapshot and log":       {[]dirSpec{{node: 1, log: "1a 1b 1c", commit: 2, compacted: 1, snapshot: "AB"}}, "ABc", salvage.Uncertain},
	"install cut off":        {[]dirSpec{{node: 1, log: "1a 2x 2y", commit: 1, snapshot: "AB"}}, "AB", salvage.Uncertain},
	"damaged log":            {[]dirSpec{{node: 1, log: "1a 1rotten", corrupt: "rotten"}, {node: 2, log: "1a"}}, "a", salvage.Uncertain},
	"only log damaged":       {[]dirSpec{{node: 1, log: "1a 1rotten", corrupt: "rotten"}}, "", salvage.Missing},
	"gap":                    {[]dirSpec{{node: 1, log: "1a 1b 1c", commit: 3, compacted: 2}, {node: 2, log: "1a"}}, "a", salvage.Incomplete},
	"damaged snapshot bridged": {[]dirSpec{
		{node: 1, log: "1a 1b 1c 1d 1e 1f", commit: 5, compacted: 2, snapshot: "ABCDE", corrupt: "ABCDE"},
		{node: 2, log: "1a 1b", commit: 2},
	}, "abcdef", salvage.Complete},
}

func TestSave(t *testing.T) {
	for name, tc := range histories {
		t.Run(name, func(t *testing.T) {
			cfg := config(t, tc.disks...)
			before := files(t, cfg.Dirs[0])
			if tc.result != salvage.Complete {
				wantRefused(t, cfg, salvage.ErrLoss)
				cfg.AcceptLoss = true
			}
			if tc.result == salvage.Missing {
				wantRefused(t, cfg, salvage.ErrEmpty)
				cfg.AcceptEmpty = true
			}

			for range 2 { // the order of the directories must not matter
				report, err := salvage.Save(t.Context(), cfg)
				check(t, err)
				if got := saved(t, cfg.Archive); got != tc.state || report.Groups[1].Verdict != tc.result {
					t.Errorf("saved %q, want %q and %s: %+v", got, tc.state, tc.result, report)
				}
				slices.Reverse(cfg.Dirs)
				cfg.Replace = true
			}
			if !maps.Equal(before, files(t, cfg.Dirs[0])) {
				t.Error("the directory has changed")
			}
		})
	}
}

func wantRefused(t *testing.T, cfg salvage.Config, want error) {
	t.Helper()
	if _, err := salvage.Save(t.Context(), cfg); !errors.Is(err, want) {
		t.Fatalf("save: %v, want %v", err, want)
	}
	if left := files(t, filepath.Dir(cfg.Archive)); len(left) > 0 {
		t.Fatalf("a refusal left %d files", len(left))
	}
}

func TestCommittedOnly(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a 1b", commit: 1}, dirSpec{node: 2, log: "1a"})
	cfg.CommittedOnly = true
	wantRefused(t, cfg, salvage.ErrLoss)
	cfg.AcceptLoss = true
	_, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if got := saved(t, cfg.Archive); got != "a" {
		t.Errorf("saved %q", got)
	}
}

func TestMismatch(t *testing.T) {
	wantRefused(t, config(t, dirSpec{node: 1}, dirSpec{node: 2, foreign: true}), salvage.ErrMismatch)
	cfg := config(t, dirSpec{node: 1, log: "1a 1b 1c 1d", commit: 3}, dirSpec{node: 2, log: "1a 2x", commit: 2})
	wantRefused(t, cfg, salvage.ErrMismatch)
	_, err := salvage.Save(t.Context(), cfg)
	for _, want := range []string{
		"reaches entry 4 (committed 3,", "reaches entry 2 (committed 2,", "drops the writes",
	} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("no %q in: %v", want, err)
		}
	}
}

// A group that only the end of group 0's log knows of may have data on the absent node.
func TestGroupWithoutReplica(t *testing.T) {
	wantRefused(
		t,
		config(t, dirSpec{node: 1}, dirSpec{node: 2, meta: catalog.CreateGroup{ID: 2, Voters: []flotilla.NodeID{3}}}),
		salvage.ErrEmpty,
	)
}

func TestMissingGroupIsLeftOut(t *testing.T) {
	created := catalog.CreateGroup{ID: 2, Voters: []flotilla.NodeID{3}}
	cfg := config(t, dirSpec{node: 1, log: "1a"}, dirSpec{node: 2, meta: created})
	cfg.AcceptLoss, cfg.AcceptEmpty = true, true
	var written []flotilla.GroupID
	cfg.Progress = func(g salvage.Group) { written = append(written, g.ID) }
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	if report.Groups[2].Verdict != salvage.Missing || !slices.Equal(written, []flotilla.GroupID{0, 1}) {
		t.Errorf("the groups %v were written, with the report %+v", written, report)
	}

	content, err := os.ReadFile(cfg.Archive)
	check(t, err)
	summary, err := archive.Inspect(bytes.NewReader(content))
	check(t, err)
	if g, _ := summary.Catalog.FindGroup(2); !g.Deleted || summary.Manifest.Program != "+partial" {
		t.Errorf("the archive of %q has %+v", summary.Manifest.Program, g)
	}
}

type usedCommandLog struct{ commandLog }

func (*usedCommandLog) Applied() flotilla.Index { return 1 }

func TestUnfitMachines(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a"}, dirSpec{node: 2})
	for _, m := range []flotilla.StateMachine{&usedCommandLog{}, struct{ flotilla.StateMachine }{}, nil} {
		cfg.NewMachine = func(flotilla.GroupID, string) (flotilla.StateMachine, error) { return m, nil }
		_, err := salvage.Save(t.Context(), cfg)
		_, ok := errors.AsType[*flotilla.ConfigError](err)
		if !ok || len(files(t, filepath.Dir(cfg.Archive))) > 0 {
			t.Errorf("%T: %v, want a ConfigError and no file", m, err)
		}
	}
}
