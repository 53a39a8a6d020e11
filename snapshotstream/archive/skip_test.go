package archive

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// withSpareGroups returns the snapshots of a cluster whose groups 1 to 5 exist, of which only the
// first has keys of kv. Each data group is larger than the file's buffer.
func withSpareGroups(t *testing.T) map[wire.GroupID][]byte {
	t.Helper()
	d, err := snapshotstream.NewDecoder(bytes.NewReader(streams(t)[0]))
	must(t, err)
	view, err := catalogOf(d)
	must(t, err)
	for shard := range view.Routing.Shards {
		view.Routing.Shards[shard] = 1
	}

	snapshots := map[wire.GroupID][]byte{}
	add := func(id wire.GroupID, body []byte) {
		at := d.Header().State
		at.Group = id
		var b bytes.Buffer
		must(t, Encode(&b, at, bytes.NewReader(body)))
		snapshots[id] = b.Bytes()
	}
	group := view.Groups[1]
	view.Groups = []catalog.Group{view.Groups[0]}
	for group.ID = 1; group.ID <= 5; group.ID++ {
		view.Groups = append(view.Groups, group)
		add(group.ID, bytes.Repeat([]byte{byte(group.ID)}, bufferBytes+1000))
	}
	var state bytes.Buffer
	_, err = view.WriteState(&state)
	must(t, err)
	add(0, state.Bytes())
	return snapshots
}

// addOrSkip adds the groups that f asks for, and skips those that snapshots lacks.
func addOrSkip(t *testing.T, f *File, snapshots map[wire.GroupID][]byte) {
	t.Helper()
	for id, more := f.Next(); more; id, more = f.Next() {
		if snapshots[id] == nil {
			f.Skip()
			continue
		}
		_, err := f.Add(bytes.NewReader(snapshots[id]))
		must(t, err)
	}
}

func TestSkippedGroupsAreDeletedInTheSavedCatalog(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a")
	f, err := Create(path, manifest(), Fresh)
	must(t, err)
	snapshots := withSpareGroups(t)
	delete(snapshots, 2)
	delete(snapshots, 5)
	addOrSkip(t, f, snapshots)
	if err := f.Close(); !errors.Is(err, ErrGroup) {
		t.Fatalf("an archive was ended that lacks groups of its catalog: %v", err)
	}
	meta, err := f.DropSkipped()
	must(t, err)
	must(t, f.Commit())

	content, err := os.ReadFile(path)
	must(t, err)
	got, err := Inspect(bytes.NewReader(content))
	must(t, err)
	if len(got.Groups) != 4 || got.Groups[0].ID != meta.ID || got.Sum != f.Sum() || got.Bytes != f.Bytes() {
		t.Errorf("the file has %+v, and its writer says %+v, %x, %d bytes", got, meta, f.Sum(), f.Bytes())
	}
	for _, g := range got.Catalog.Groups[1:] {
		if kept := snapshots[g.ID]; g.Deleted != (kept == nil) || !bytes.Contains(content, kept) {
			t.Errorf("group %d: deleted is %t, or its snapshot has changed", g.ID, g.Deleted)
		}
	}
}

func TestRestartLeavesNothingOfTheFirstTry(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a")
	f, err := Create(path, manifest(), Fresh)
	must(t, err)
	snapshots := withSpareGroups(t)
	delete(snapshots, 2)
	addOrSkip(t, f, snapshots)

	must(t, f.Restart())
	for id, more := f.Next(); more; id, more = f.Next() {
		_, err := f.Add(bytes.NewReader(streams(t)[id]))
		must(t, err)
	}
	must(t, f.Commit())
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, wholeArchive(t)) {
		t.Fatalf("%d bytes, want %d: %v", len(got), len(wholeArchive(t)), err)
	}
}
