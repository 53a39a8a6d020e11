package bootstrap

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

var must = testenv.Must

// A marked directory is set aside at each call until it is unmarked, and the marker file names the
// members to ask. An unmarked directory, or with an empty one, is left alone.
func TestStartOver(t *testing.T) {
	dir := t.TempDir()
	catalogPath := filepath.Join(dir, "catalog.db")
	logPath := filepath.Join(dir, "log")
	fill := func() {
		t.Helper()
		must(t, os.MkdirAll(filepath.Join(logPath, "deep"), 0o700))
		must(t, os.WriteFile(catalogPath, []byte("x"), 0o600))
	}
	there := func() bool {
		_, errCatalog := os.Stat(catalogPath)
		_, errLog := os.Stat(logPath)
		return errCatalog == nil && errLog == nil
	}
	fill()
	self, members, err := StartOver(dir, catalogPath, logPath)
	if self != "" || members != nil || err != nil || !there() {
		t.Fatalf("not marked: %q %v %v", self, members, err)
	}

	view := &catalog.View{Identity: catalog.Identity{NodeID: 2}, Topology: catalog.Topology{Nodes: []catalog.Node{
		{ID: 1, Addr: "a:1"},
		{ID: 2, Addr: "b:1"},
		{ID: 3, Addr: "c:1", State: catalog.NodeRemoved},
		{ID: 4, Addr: "d:1"},
	}}}
	must(t, MarkSuperseded(dir, view))
	for range 2 {
		self, members, err := StartOver(dir, catalogPath, logPath)
		if err != nil || self != "b:1" || !slices.Equal(members, []string{"a:1", "d:1"}) || there() {
			t.Fatalf("%q %v %v", self, members, err)
		}
		fill()
	}
	if kept, _ := filepath.Glob(filepath.Join(dir, "aside", "*", "log", "deep")); len(kept) != 2 {
		t.Errorf("of two logs, these are kept: %v", kept)
	}

	for range 2 {
		must(t, Unmark(dir))
	}
	if _, members, err := StartOver(dir, catalogPath, logPath); members != nil || err != nil || !there() {
		t.Fatalf("unmarked: %v %v", members, err)
	}

	must(t, os.WriteFile(filepath.Join(dir, markerFile), []byte("b:1\n"), 0o600))
	if _, _, err := StartOver(dir, catalogPath, logPath); err == nil || !there() {
		t.Error("a mark that names nobody emptied the directory")
	}
}

func TestCreateBaseDropsNoEntry(t *testing.T) {
	store, err := logstore.Open(logstore.Options{Dir: t.TempDir()})
	must(t, err)
	defer store.Close()
	members := wire.Membership{Voters: []wire.NodeID{1}}
	for range 2 { // as after a join that was interrupted
		must(t, CreateBase(store, 7, 2, members))
	}

	entry := wire.Entry{Term: 2, Index: 8, Kind: wire.EntryData, Data: []byte("acknowledged")}
	must(t, store.Commit([]wire.LogUpdate{{
		Group:        wire.MetadataGroup,
		SetHardState: true,
		HardState:    wire.HardState{Term: 2, Commit: 8},
		Entries:      []wire.Entry{entry},
	}}))
	err = CreateBase(store, 20, 3, members)
	if state, _ := store.State(wire.MetadataGroup); state.Last != 8 || !errors.As(err, new(*catalog.UnsafeError)) {
		t.Errorf("the log ends at %d, and the error is %v", state.Last, err)
	}
}
