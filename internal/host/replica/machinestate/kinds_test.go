package machinestate

import (
	"maps"
	"testing"
)

func TestKindKeepsTheLowestVersionThatHadIt(t *testing.T) {
	type since = map[string]uint32
	note := func(dir string, version uint32, wouldBeRecorded bool, want since, kinds ...string) {
		t.Helper()
		got, err := NoteKinds(dir, kinds, version, wouldBeRecorded)
		if err != nil || !maps.Equal(got, want) {
			t.Fatalf("%q at version %d: %v, %v, want %v", kinds, version, got, err, want)
		}
	}
	dir := t.TempDir()
	note(dir, 1, false, since{"old": 0}, "old") // a first start, or the first after 0.7
	note(dir, 3, false, since{"old": 0, "new": 3}, "old", "new")
	note(dir, 1, true, since{"old": 0, "new": 3}) // a build without its kinds
	note(dir, 2, true, since{"old": 0, "new": 2}, "old", "new")
	note(dir, 4, true, since{"old": 0, "new": 2}, "old", "new")

	note(t.TempDir(), 1, true, since{"first": 1}, "first")
}
