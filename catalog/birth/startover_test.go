package birth

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

// A marked directory is emptied at each call until it is unmarked, and the marker file names the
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

// A folder with a lost+found is a volume of its own, whose mount point cannot be removed.
func TestVolumeIsEmptiedAndStays(t *testing.T) {
	volume := t.TempDir()
	for _, name := range []string{"lost+found/#12", "1/old"} {
		must(t, os.MkdirAll(filepath.Join(volume, name), 0o700))
	}
	must(t, removeContents(volume))
	left, _ := filepath.Glob(filepath.Join(volume, "*", "*"))
	if len(left) != 1 || filepath.Base(left[0]) != "#12" {
		t.Errorf("left: %v", left)
	}
}
