package flotilla

import (
	"log/slog"
	"maps"
	"os"
	"testing"

	"flotilla/internal/testenv"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// logStarts has the first index of each group's log.
type logStarts map[GroupID]Index

func (l logStarts) State(id GroupID) (wire.GroupState, bool) {
	first, held := l[id]
	return wire.GroupState{First: first}, held
}

func TestRestoreNotesAreReadBack(t *testing.T) {
	h := &Host{cfg: Config{Dir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
	start := func(generation wire.Generation) map[GroupID]multiraft.RestoreNote {
		t.Helper()
		h.identity.Generation = generation
		if err := h.openRestoreNotes(); err != nil {
			t.Fatal(err)
		}
		return h.restores.notes
	}
	start(7)
	h.restores.log = logStarts{1: 10, 2: 21, 3: 31, 5: 1} // the logs of 2 and 3 have moved, and 4 has left
	want := map[GroupID]multiraft.RestoreNote{}
	for id := GroupID(1); id <= 5; id++ {
		want[id] = multiraft.RestoreNote{Index: Index(10 * id), Term: Term(id + 1), Partial: id == 3}
		if err := h.restores.store(id, want[id]); err != nil {
			t.Fatal(err)
		}
	}
	delete(want, 2)
	delete(want, 4)
	if got := start(7); !maps.Equal(got, want) {
		t.Errorf("after a start: %v, want %v", got, want)
	}
	if got := start(8); len(got) != 0 {
		t.Errorf("a directory that was emptied uses %v", got)
	}
	b, err := os.ReadFile(h.restores.path)
	if err != nil {
		t.Fatal(err)
	}
	b[len(b)-2] ^= 1 // a term
	if err := os.WriteFile(h.restores.path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := start(7); len(got) != 0 {
		t.Errorf("a damaged file gives %v", got)
	}
}

func TestGoldenRestoreNotes(t *testing.T) {
	for name, notes := range map[string]map[GroupID]multiraft.RestoreNote{
		"restores-empty": nil,
		"restores":       {300: {Index: 1 << 40, Term: 2, Partial: true}, 1: {}},
	} {
		b := encodeRestoreNotes(notes, 1<<63)
		testenv.Golden(t, name, b)
		if got, err := decodeRestoreNotes(b, 1<<63); err != nil || !maps.Equal(got, notes) {
			t.Errorf("%s is read as %v, %v", name, got, err)
		}
	}
}
