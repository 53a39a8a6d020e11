package logstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"flotilla/raft/wire"
)

// TestOlderSealedFile puts back a copy from the time when a sealed file was still written to. The
// count of commits stays as it was, so the log itself must notice. In the second case the copy has
// an entry at the same index, but the one that was replaced.
func TestOlderSealedFile(t *testing.T) {
	for name, index := range map[string]wire.Index{"entry lost": 2, "replacement lost": 1} {
		t.Run(name, func(t *testing.T) {
			ok := func(err error) {
				t.Helper()
				must(t, err)
			}
			opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
			s, err := Open(opts)
			ok(err)
			put := func(i wire.Index, term wire.Term) {
				ok(s.Commit([]wire.LogUpdate{{
					Group: 1, SetHardState: true, HardState: wire.HardState{Term: term},
					// too large to be moved to the next file
					Entries: []wire.Entry{{Index: i, Term: term, Kind: wire.EntryData, Data: make([]byte, 100<<10)}},
				}}))
			}
			ok(s.Commit([]wire.LogUpdate{{
				Group:         1,
				Create:        true,
				SetMembership: true,
				Membership:    wire.Membership{Voters: []wire.NodeID{1}},
			}}))
			put(1, 1)
			path := filepath.Join(opts.Dir, segmentName(1))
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

// TestRemovalsOutOfOrder: unneeded files are removed in the background, so a crash may leave any of
// them. Gaps among them are no damage.
func TestRemovalsOutOfOrder(t *testing.T) {
	opts := Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
	left := map[string][]byte{}
	for n := uint32(1); n <= 5; n++ {
		// each start writes to a new file, and the one before is not needed any more
		s, err := Open(opts)
		must(t, err)
		err = s.Commit([]wire.LogUpdate{{
			Group: 1, Create: n == 1, SetMembership: true, Membership: wire.Membership{Voters: []wire.NodeID{1}},
			SetHardState: true, HardState: wire.HardState{Term: wire.Term(n)},
		}})
		must(t, err)
		path := s.writer.active.path
		err = s.Close()
		if err == nil && n%2 == 1 {
			left[path], err = os.ReadFile(path)
		}
		must(t, err)
	}

	for path, content := range left {
		must(t, os.WriteFile(path, content, 0o600))
	}
	must(t, Verify(opts.Dir, func(f Finding) { t.Errorf("found %v", f) }))
}

// cutSecondOfThreeFiles writes a log in which each file has one group's only entry, and the second
// also a later term of group 1. It then cuts the second file short, and returns its path.
func cutSecondOfThreeFiles(t *testing.T) (opts Options, path string) {
	opts = Options{Dir: t.TempDir(), RotateBytes: 1 << 20}
	for id := wire.GroupID(1); id <= 3; id++ {
		s, err := Open(opts) // each start writes to a new file
		must(t, err)
		commit(t, s, create(id))
		// This is too large to be moved to the next file.
		large := wire.Entry{Index: 1, Term: 1, Kind: wire.EntryData, Data: make([]byte, 100<<10)}
		commit(t, s, appendUpdate(id, 1, []wire.Entry{large}))
		if id == 2 {
			commit(t, s, appendUpdate(1, 5, nil))
		}
		must(t, s.Close())
	}
	path = filepath.Join(opts.Dir, segmentName(2))
	must(t, os.Truncate(path, 10_000))
	return opts, path
}

// damageStateRecord flips a bit in the state record of a group, in the file at path.
func damageStateRecord(t *testing.T, path string, id wire.GroupID) {
	content, err := os.ReadFile(path)
	must(t, err)
	// In bbolt a value follows its key, and a state record begins with its checksum.
	key := groupKey(id)
	for rest := content; bytes.Contains(rest, key); {
		rest = rest[bytes.Index(rest, key)+len(key):]
		rest[0] ^= 1
	}
	must(t, os.WriteFile(path, content, 0o600))
}

// The first file alone would give group 1 an older term, in which it could vote again.
func TestDamagedStateAfterAnUnreadableFileQuarantines(t *testing.T) {
	opts, _ := cutSecondOfThreeFiles(t)
	damageStateRecord(t, filepath.Join(opts.Dir, segmentName(3)), 1)

	if state, _ := open(t, opts).State(1); state.Err == nil {
		t.Errorf("the store finds the group intact: %+v", state)
	}
}

// A file that cannot be opened is no segment, so no drain ever removes it. It must stay while it
// may have the last copy of a group's entries, and no longer: each check would report it.
func TestUnreadableFileGoesWithTheLastQuarantine(t *testing.T) {
	opts, path := cutSecondOfThreeFiles(t)
	var s *Store
	for range 2 {
		if s != nil {
			must(t, s.Close())
		}
		s = open(t, opts)
		for _, name := range []string{path, path + badSuffix} {
			if _, err := os.Stat(name); err != nil {
				t.Errorf("while group 2 is quarantined: %v", err)
			}
		}
	}
	commit(t, s, wire.LogUpdate{Group: 2, Drop: true})
	must(t, s.Close())

	must(t, Verify(opts.Dir, func(f Finding) { t.Errorf("found %v", f) }))
	s = open(t, opts)
	for _, id := range []wire.GroupID{1, 3} {
		if entries, err := s.Entries(id, nil, 1, 2, 1<<20); err != nil || len(entries) != 1 {
			t.Errorf("group %d has %d entries: %v", id, len(entries), err)
		}
	}
}
