package machinestate

import (
	"log/slog"
	"maps"
	"os"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

var must = testenv.Must

// logStarts has the first index of each group's log.
type logStarts map[wire.GroupID]wire.Index

func (l logStarts) State(id wire.GroupID) (wire.GroupState, bool) {
	first, found := l[id]
	return wire.GroupState{First: first}, found
}

func TestRestoreNotesAreReadBack(t *testing.T) {
	var f *RestoreNotes
	dir := t.TempDir()
	start := func(generation wire.Generation) map[wire.GroupID]multiraft.RestoreNote {
		t.Helper()
		var err error
		f, err = OpenRestoreNotes(dir, generation, logStarts{}, slog.New(slog.DiscardHandler))
		must(t, err)
		return f.notes
	}
	start(7)
	f.log = logStarts{1: 10, 2: 21, 3: 31, 5: 1} // the logs of 2 and 3 have moved, and 4 has left
	want := map[wire.GroupID]multiraft.RestoreNote{}
	for id := wire.GroupID(1); id <= 5; id++ {
		want[id] = multiraft.RestoreNote{Index: wire.Index(10 * id), Term: wire.Term(id + 1), Partial: id == 3}
		must(t, f.Store(id, want[id]))
	}

	delete(want, 2)
	delete(want, 4)
	if got := start(7); !maps.Equal(got, want) {
		t.Errorf("after a start: %v, want %v", got, want)
	}
	if got := start(8); len(got) != 0 {
		t.Errorf("a directory that was emptied uses %v", got)
	}

	b, err := os.ReadFile(f.path)
	must(t, err)
	b[len(b)-2] ^= 1 // a term
	must(t, os.WriteFile(f.path, b, 0o600))
	if got := start(7); len(got) != 0 {
		t.Errorf("a damaged file gives %v", got)
	}
}

func TestGoldenRestoreNotes(t *testing.T) {
	for name, notes := range map[string]map[wire.GroupID]multiraft.RestoreNote{
		"restores-empty": nil,
		"restores":       {300: {Index: 1 << 40, Term: 2, Partial: true}, 1: {}},
	} {
		b := encode(notes, 1<<63)
		testenv.Golden(t, name, b)
		if got, err := decode(b, 1<<63); err != nil || !maps.Equal(got, notes) {
			t.Errorf("%s is read as %v, %v", name, got, err)
		}
	}
}
