package logstore

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"testing"

	"flotilla/internal/testutil/leak"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// fullFiles refuses to create another name while it is full.
type fullFiles struct {
	osFiles
	full atomic.Bool
}

func (f *fullFiles) rename(from, to string) error {
	if f.full.Load() {
		return &os.LinkError{Op: "rename", Old: from, New: to, Err: syscall.ENOSPC}
	}
	return f.osFiles.rename(from, to)
}

// TestPreparationFails: if the next file cannot be prepared in the background, only the commit that
// needs it fails. It is prepared again when there is space. A failed attempt leaves no open file
// and nothing on the disk, which would otherwise fill up.
func TestPreparationFails(t *testing.T) {
	before := leak.Open(t)
	files, dir := &fullFiles{}, t.TempDir()
	files.full.Store(true)
	s, err := Open(Options{Dir: dir, files: files})
	must(t, err)
	batch := []wire.LogUpdate{{Group: 1, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}}}
	for range 3 {
		if err := s.Commit(batch); !errors.Is(err, wire.ErrNoSpace) {
			t.Errorf("commit without a file: %v", err)
		}
	}

	if names, err := files.list(dir); err != nil || len(names) != 1 {
		t.Errorf("beside the lock, tries that failed have left %v, %v", names, err)
	}
	files.full.Store(false)
	if err := s.Commit(batch); err != nil {
		t.Errorf("commit with space again: %v", err)
	}
	testenv.NoError(t, s.Close())
	before.Check(t)
}

// If Reclaim cannot make its new file, later commits must not go on copying every file that
// is alive.
func TestFailedReclaimLeavesNoDrain(t *testing.T) {
	files, drains := &fullFiles{}, atomic.Int32{}
	s, err := Open(Options{Dir: t.TempDir(), RotateBytes: 8 << 20, files: files, Events: func(e Event) {
		if _, is := e.(Draining); is {
			drains.Add(1)
		}
	}})
	must(t, err)
	defer s.Close()

	commit := func(u wire.LogUpdate) {
		t.Helper()
		must(t, s.Commit([]wire.LogUpdate{u}))
	}
	grow := func(id wire.GroupID, at wire.Index) {
		commit(wire.LogUpdate{
			Group: id, SetHardState: true, HardState: wire.HardState{Term: 1},
			Entries: []wire.Entry{{Index: at, Term: 1, Kind: wire.EntryData, Data: make([]byte, 512<<10)}},
		})
	}
	for id := wire.GroupID(1); id <= 2; id++ {
		commit(wire.LogUpdate{Group: id, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}})
		grow(id, 1)
	}

	grow(1, 2)
	grow(2, 2)
	commit(wire.LogUpdate{Group: 1, Drop: true})
	files.full.Store(true)
	if s.Reclaim() {
		t.Fatal("Reclaim goes on without a new file")
	}

	files.full.Store(false)
	// past two files, so it rotates however slow the disk is
	for at := wire.Index(3); at < 36; at++ {
		grow(2, at)
	}
	if n := drains.Load(); n != 0 {
		t.Errorf("%d files were drained that are mostly alive", n)
	}
}
