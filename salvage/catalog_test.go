package salvage_test

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/host/starts"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/salvage"
	"flotilla/snapshotstream/archive"
)

// put stands for a keyspace's command, whose first byte is its op.
const put = "\x02key"

// withKeyspace returns the directory of a node in which the keyspace shop is group 2. compacted
// says that group 0's log has lost its beginning.
func withKeyspace(t *testing.T, node wire.NodeID, compacted bool) string {
	voters := []wire.NodeID{1, 2, 3}
	create := catalog.CreateGroup{Kind: catalog.KeyspaceKind, Name: "shop", Voters: voters}
	dir := dirSpec{node: node, log: "1a", meta: create}.make(t)
	log, err := logstore.Open(logstore.Options{Dir: filepath.Join(dir, "log"), RotateBytes: 1 << 20})
	check(t, err)
	check(t, log.Commit([]wire.LogUpdate{{
		Group: 2, Create: true,
		SetMembership: true, Membership: wire.Membership{Voters: voters},
		SetHardState: true, HardState: wire.HardState{Term: 1, Commit: 1},
		Entries: []wire.Entry{entry(1, 1, []byte(put))},
	}}))
	if compacted {
		check(t, log.Commit([]wire.LogUpdate{{CompactTo: 2}}))
	}
	check(t, log.Close())
	return dir
}

var catalogLosses = map[string]func(path string) error{
	"missing": os.Remove,
	"damaged": func(path string) error { return os.WriteFile(path, make([]byte, 1<<16), 0o600) },
	"empty": func(path string) error {
		if err := os.Remove(path); err != nil {
			return err
		}
		c, err := catalog.Open(path, catalog.Options{})
		if err != nil {
			return err
		}
		return c.Close()
	},
}

// savedKeyspaces saves cfg, and returns the state of each keyspace in the archive by its name.
func savedKeyspaces(t *testing.T, cfg salvage.Config) (map[string]string, salvage.Report) {
	t.Helper()
	cfg.AcceptLoss, cfg.Progress = true, func(salvage.Group) {}
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	f, err := os.Open(cfg.Archive)
	check(t, err)
	defer f.Close()
	r, err := archive.NewReader(f)
	check(t, err)
	states := map[string]string{}
	for g := range r.Catalog().Live() {
		if g.ID == wire.MetadataGroup {
			continue
		}
		body, err := r.Next()
		check(t, err)
		var state commandLog
		check(t, state.Restore(0, body))
		if g.Name != "" {
			states[g.Name] = state.String()
		}
	}
	return states, report
}

func TestALostCatalogHidesNoKeyspace(t *testing.T) {
	for loss, lose := range catalogLosses {
		t.Run(loss, func(t *testing.T) {
			cfg := config(t)
			cfg.Dirs = []string{withKeyspace(t, 1, false)}
			check(t, lose(filepath.Join(cfg.Dirs[0], "catalog.db")))
			if got, report := savedKeyspaces(t, cfg); got["shop"] != put {
				t.Errorf("from its own log: saved %q: %+v", got, report)
			}
		})
	}
}

func TestAnOldCatalogHidesNoKeyspaceFile(t *testing.T) {
	cfg := config(t)
	cfg.Dirs = []string{withKeyspace(t, 1, false)}
	cfg.Kept = func(dir string, _ wire.ClusterID) ([]salvage.Kept, error) {
		write := func(w io.Writer) error {
			var state commandLog
			_, _ = state.Apply([]flotilla.Command{{Index: 1, Data: []byte(put)}})
			frozen, _ := state.Freeze()
			_, err := frozen.WriteTo(w)
			return err
		}
		path := filepath.Join(dir, flotilla.KeyspaceDir, "7.tree")
		return []salvage.Kept{{Path: path, Group: 7, Index: 1, Term: 1, Write: write}}, nil
	}
	if got, report := savedKeyspaces(t, cfg); got["group-7"] != put || got["shop"] != put {
		t.Errorf("saved %q: %+v", got, report)
	}
}

func TestWhereTheNameOfAKeyspaceComesFrom(t *testing.T) {
	lost := withKeyspace(t, 1, true)
	view, err := catalog.Inspect(filepath.Join(lost, "catalog.db"), time.Second)
	check(t, err)
	check(t, os.Remove(filepath.Join(lost, "catalog.db")))
	create := catalog.CreateGroup{Kind: catalog.KeyspaceKind, Name: "live", Voters: []wire.NodeID{1}}
	running, _, err := view.After(1, []catalog.Command{{Index: 1, Term: 1, Data: create.Append(nil)}})
	check(t, err)
	deleted, _, err := running.After(2, []catalog.Command{{Index: 2, Term: 1, Data: catalog.DeleteGroup{ID: 2}.Append(nil)}})
	check(t, err)

	for name, tc := range map[string]struct {
		other string
		given *catalog.View
		only  []flotilla.GroupID
		want  string
	}{
		"another directory":          {other: withKeyspace(t, 2, false), given: &running, want: "shop"},
		"a running node":             {given: &running, want: "live"},
		"only that keyspace":         {given: &running, only: []flotilla.GroupID{2}, want: "live"},
		"a node that has deleted it": {given: &deleted, want: "group-2"},
		"a node that never knew it":  {given: view, want: "group-2"},
		"nowhere":                    {want: "group-2"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config(t)
			cfg.Dirs, cfg.Catalog, cfg.Only = []string{lost}, tc.given, tc.only
			if tc.other != "" {
				cfg.Dirs = append(cfg.Dirs, tc.other)
			}
			got, report := savedKeyspaces(t, cfg)
			if len(got) != 1 || got[tc.want] != put || report.Groups[len(report.Groups)-1].Keyspace != tc.want {
				t.Errorf("saved %q, want %s: %+v", got, tc.want, report)
			}
			if said := strings.Contains(strings.Join(report.Notes, "\n"), "saved as group-2"); said != (tc.want == "group-2") {
				t.Errorf("notes: %q", report.Notes)
			}
			if tc.only != nil && len(report.Groups) != 2 {
				t.Errorf("other groups are saved too: %+v", report.Groups)
			}
		})
	}
}

func TestADirectoryWithoutACatalogMustFit(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a"}, dirSpec{node: 2, log: "1a"})
	check(t, os.Remove(filepath.Join(cfg.Dirs[1], "catalog.db")))
	var stranger starts.Record
	stranger.Begin(wire.Start{Generation: 99, Incarnation: 1})
	check(t, os.WriteFile(filepath.Join(cfg.Dirs[1], starts.FileName), stranger.Encode(), 0o600))
	if _, err := salvage.Save(t.Context(), cfg); !errors.Is(err, salvage.ErrMismatch) {
		t.Errorf("with another cluster's log: %v", err)
	}

	cfg.Dirs[1] = t.TempDir()
	if _, err := salvage.Save(t.Context(), cfg); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("with an empty directory: %v", err)
	}
}

func TestFoldersThatAreSetAsideAreNoted(t *testing.T) {
	cfg := config(t, dirSpec{node: 1, log: "1a"}, dirSpec{node: 2, log: "1a"})
	check(t, os.MkdirAll(filepath.Join(cfg.Dirs[1], "aside", "3"), 0o700))
	report, err := salvage.Save(t.Context(), cfg)
	check(t, err)
	want := "`flotilla aside save aside/3 FILE --data " + cfg.Dirs[1] + "`"
	if notes := strings.Join(report.Notes, "\n"); !strings.Contains(notes, want) {
		t.Errorf("want %s in:\n%s", want, notes)
	}
}
