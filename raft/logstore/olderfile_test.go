package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/raft/wire"
)

// TestOlderSealedFile puts back a copy from the time when a sealed file was still written to. The count of commits stays as it was,
// so the log itself must notice. In the second case the copy has an entry at the same index, but the one that was replaced.
func TestOlderSealedFile(t *testing.T) {
	for name, index := range map[string]wire.Index{"entry lost": 2, "replacement lost": 1} {
		t.Run(name, func(t *testing.T) {
			ok := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
			s, err := Open(opts)
			ok(err)
			put := func(i wire.Index, term wire.Term) {
				ok(s.Commit([]wire.LogUpdate{{
					Group: 1, SetHardState: true, HardState: wire.HardState{Term: term},
					Entries: []wire.Entry{{Index: i, Term: term, Kind: wire.EntryData, Data: make([]byte, 100<<10)}}, // too large to be moved to the next file
				}}))
			}
			ok(s.Commit([]wire.LogUpdate{{Group: 1, Create: true, SetMembership: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}}}))
			put(1, 1)
			path := filepath.Join(opts.Dir, genName(1))
			older, err := os.ReadFile(path)
			ok(err)
			put(index, 2)
			ok(s.Close())
			s, err = Open(opts) // each start writes to a new file
			ok(err)
			put(index+1, 2)
			ok(s.Close())
			ok(os.WriteFile(path, older, 0o600))

			r, err := OpenReader(opts.Dir, func(Corrupted) {})
			ok(err)
			if state, _ := r.State(1); state.Err == nil {
				t.Errorf("the reader finds the group intact: %+v", state)
			}
			ok(r.Close())
			s, err = Open(opts)
			if _, refused := errors.AsType[*CorruptionError](err); refused {
				return
			}
			ok(err)
			if state, _ := s.State(1); state.Err == nil {
				t.Errorf("the store finds the group intact: %+v", state)
			}
			ok(s.Close())
		})
	}
}
