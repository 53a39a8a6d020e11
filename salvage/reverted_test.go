package salvage_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/host/starts"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/salvage"
)

// started counts a start in dir and returns the record that the node would have.
func started(t *testing.T, dir string) *starts.Record {
	c, err := catalog.Open(filepath.Join(dir, "catalog.db"), catalog.Options{})
	check(t, err)
	n, err := c.NextIncarnation()
	check(t, err)
	check(t, c.Close())
	log, err := logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), RotateBytes: 1 << 20})
	check(t, err)
	r := &starts.Record{}
	r.Begin(wire.Start{Generation: 7, Incarnation: n, Boot: 5, Commits: log.Commits()})
	check(t, log.Close())
	return r
}

func TestOlderCopyIsNotComplete(t *testing.T) {
	type record = starts.Record
	for name, tc := range map[string]struct {
		change   func(own *record, seen *wire.Start)
		reverted bool
	}{
		"as it was left": {func(*record, *wire.Start) {}, false},
		"record behind the log": {func(r *record, s *wire.Start) {
			early := *s
			early.Commits = 0
			*r = record{}
			r.Begin(early)
		}, false},
		"seen at a later commit": {func(_ *record, s *wire.Start) { s.Commits++ }, true},
		"seen in a later start":  {func(_ *record, s *wire.Start) { s.Incarnation++ }, true},
		"seen in another start":  {func(_ *record, s *wire.Start) { s.Boot++ }, true},
		"log behind the record":  {func(r *record, s *wire.Start) { r.Reached(s.Commits + 1) }, true},
		"found while it ran":     {func(r *record, _ *wire.Start) { r.Revert("a peer said so") }, true},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config(t, dirSpec{node: 1, log: "1a"}, dirSpec{node: 2, log: "1a"})
			own, other := started(t, cfg.Dirs[0]), started(t, cfg.Dirs[1])
			seen := own.Own()
			tc.change(own, &seen)
			other.Note(1, seen)
			for i, r := range []*record{own, other} {
				check(t, os.WriteFile(filepath.Join(cfg.Dirs[i], starts.FileName), r.Encode(), 0o600))
			}
			if tc.reverted {
				wantRefused(t, cfg, salvage.ErrLoss)
			}

			cfg.AcceptLoss = tc.reverted
			report, err := salvage.Save(t.Context(), cfg)
			check(t, err)
			named := strings.Contains(strings.Join(report.Notes, "\n"), cfg.Dirs[0])
			if named != tc.reverted ||
				(report.Groups[1].Verdict == salvage.Uncertain) != tc.reverted ||
				saved(t, cfg.Archive) != "a" {
				t.Errorf("%+v", report)
			}
		})
	}
}
