package logstore

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"flotilla/raft/wire"
)

// The exit code of offline verify goes by Harmless. So a flipped bit must count only if a start
// would lose something by it.
func TestVerifyCallsDamageHarmlessIfNoGroupNeedsIt(t *testing.T) {
	const text = "the entry that will be damaged"
	for name, isCompacted := range map[string]bool{"compacted": true, "still needed": false} {
		t.Run(name, func(t *testing.T) {
			opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
			s, err := Open(opts)
			must(t, err)
			commit(t, s, create(1))
			update := appendUpdate(1, 1, []wire.Entry{
				{Index: 1, Term: 1, Kind: wire.EntryData, Data: []byte(text)},
			})
			update.HardState.Commit = 1
			commit(t, s, update)
			// This entry keeps the first file, because it is too large to be moved to the next.
			large := wire.Entry{Index: 1, Term: 1, Kind: wire.EntryData, Data: make([]byte, 100<<10)}
			commit(t, s, create(2))
			commit(t, s, appendUpdate(2, 1, []wire.Entry{large}))
			must(t, s.Close())

			s, err = Open(opts) // each start writes to a new file
			must(t, err)
			commit(t, s, create(3))
			if isCompacted {
				commit(t, s, wire.LogUpdate{Group: 1, CompactTo: 1})
			}
			must(t, s.Close())

			first := filepath.Join(opts.Dir, segmentName(1))
			content, err := os.ReadFile(first)
			must(t, err)
			content = bytes.ReplaceAll(content, []byte(text), bytes.ToUpper([]byte(text)))
			must(t, os.WriteFile(first, content, 0o600))

			var findings []Finding
			must(t, Verify(opts.Dir, func(f Finding) { findings = append(findings, f) }))
			if len(findings) == 0 {
				t.Fatal("the damage is not reported")
			}
			for _, f := range findings {
				advisesRebuild := strings.Contains(f.String(), "rebuild")
				if f.Harmless != isCompacted || advisesRebuild == isCompacted {
					t.Errorf("found %v", f)
				}
			}
		})
	}
}

// A log that lacks its only file has no group to blame, but no node can start with it.
func TestVerifyCallsNoDamageHarmlessThatStopsAStart(t *testing.T) {
	opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
	s, err := Open(opts)
	must(t, err)
	commit(t, s, create(1))
	must(t, s.Close())
	must(t, os.Truncate(filepath.Join(opts.Dir, segmentName(1)), 10_000))

	harmful := 0
	must(t, Verify(opts.Dir, func(f Finding) {
		if !f.Harmless {
			harmful++
		}
	}))
	if harmful == 0 {
		t.Error("no finding is harmful")
	}
}

// While the first file exists, it gives the state of group 2, whose record in the second is
// damaged. But it is removed first, and the group's entries in the second file are then lost.
func TestLogIsNotWholeWhileItDependsOnAnEarlierFile(t *testing.T) {
	for name, hasEntry := range map[string]bool{"an entry follows": true, "none follows": false} {
		t.Run(name, func(t *testing.T) {
			opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
			large := []wire.Entry{{Index: 1, Term: 1, Kind: wire.EntryData, Data: make([]byte, 100<<10)}}
			s, err := Open(opts)
			must(t, err)
			commit(t, s, create(1))
			commit(t, s, create(2))
			commit(t, s, appendUpdate(1, 1, large)) // this keeps the first file
			must(t, s.Close())

			s, err = Open(opts)
			must(t, err)
			commit(t, s, create(3))
			if hasEntry {
				commit(t, s, appendUpdate(2, 1, large))
			}
			must(t, s.Close())
			damageStateRecord(t, filepath.Join(opts.Dir, segmentName(2)), 2)

			said := ""
			r, err := OpenReader(opts.Dir, func(c Corrupted) { said = c.Err.Error() })
			must(t, err)
			must(t, r.Close())
			if r.isWhole == hasEntry {
				t.Errorf("whole: %v", r.isWhole)
			}
			for _, want := range []string{"once that is removed", "any group that this takes out of service"} {
				if !strings.Contains(said, want) {
					t.Errorf("the report %q lacks %q", said, want)
				}
			}
		})
	}
}
