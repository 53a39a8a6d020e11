package logstore_test

import (
	"errors"
	"testing"

	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

// The more an update is needed to free space, the deeper it may go into the reserve.
func TestTiersOfTheReserve(t *testing.T) {
	free := int64(1 << 40)
	s := openStore(t, logstore.Options{Dir: t.TempDir(), FreeBytes: func(string) (int64, error) { return free, nil }})
	mustCommit(t, s, newGroup(0), newGroup(1), newGroup(2))
	closing := appendEntry(2, 1, 100)
	closing.Closing = true
	for _, c := range []struct {
		update wire.LogUpdate
		mib    int64
	}{
		{appendEntry(1, 1, 100), 64},
		{closing, 32},
		{appendEntry(0, 1, 100), 24},
		{wire.LogUpdate{Group: 1, Drop: true}, 16},
	} {
		free = (c.mib - 1) << 20
		if err := s.Commit([]wire.LogUpdate{c.update}); !errors.Is(err, wire.ErrNoSpace) {
			t.Fatalf("with less than %d MiB: %v", c.mib, err)
		}
		free = (c.mib + 1) << 20
		mustCommit(t, s, c.update)
	}
}

// Reclaim frees the space of a dropped group although the log refuses entries, before and after a
// restart, and keeps all else.
func TestReclaim(t *testing.T) {
	for name, restart := range map[string]bool{"running": false, "restarted": true} {
		t.Run(name, func(t *testing.T) {
			free := int64(1 << 40)
			o := logstore.Options{
				Dir:         t.TempDir(),
				RotateBytes: 32 << 20,
				FreeBytes:   func(string) (int64, error) { return free, nil },
			}
			s := openStore(t, o)
			mustCommit(t, s, newGroup(1), newGroup(2))
			const entries = 12
			for i := wire.Index(1); i <= entries; i++ {
				mustCommit(t, s, appendEntry(1, i, 512<<10), appendEntry(2, i, 256<<10))
			}
			if s.Reclaim() {
				t.Error("a log without dead entries is copied")
			}

			free = 60 << 20
			err := s.Commit([]wire.LogUpdate{appendEntry(2, entries+1, 1)})
			if !errors.Is(err, wire.ErrNoSpace) {
				t.Fatal(err)
			}

			mustCommit(t, s, wire.LogUpdate{Group: 1, Drop: true})
			if restart {
				s.Close()
				s = openStore(t, o)
			}

			for steps := 0; s.Reclaim(); steps++ {
				if steps == 100 {
					t.Fatal("Reclaim does not end")
				}
			}

			s.Close()
			s = openStore(t, o)
			if size := s.Stats().FileBytes; size > 5<<20 {
				t.Errorf("%d bytes of files for 3 MiB of entries", size)
			}
			if got, err := s.Entries(2, nil, 1, entries+1, 1<<30); err != nil || len(got) != entries {
				t.Errorf("%d entries are left: %v", len(got), err)
			}
			s.Close()
			checkFiles(t, o.Dir)
		})
	}
}

func TestShrinkWaitsUntilMostIsDead(t *testing.T) {
	s := openStore(t, logstore.Options{Dir: t.TempDir(), RotateBytes: 4 << 20})
	mustCommit(t, s, newGroup(1), newGroup(2), newGroup(3))
	mustCommit(t, s, appendEntry(1, 1, 400<<10), appendEntry(2, 1, 500<<10), appendEntry(3, 1, 100<<10))
	mustCommit(t, s, wire.LogUpdate{Group: 1, Drop: true})
	if s.Shrink() {
		t.Error("600 KiB are copied to free 400")
	}

	mustCommit(t, s, wire.LogUpdate{Group: 2, Drop: true})
	for steps := 0; s.Shrink(); steps++ {
		if steps == 10 {
			t.Fatal("Shrink does not end")
		}
	}

	got, err := s.Entries(3, nil, 1, 2, 1<<30)
	if err != nil || len(got) != 1 || s.Stats().FileBytes > 400<<10 {
		t.Errorf("%d bytes of files for 100 KiB in %d entries: %v", s.Stats().FileBytes, len(got), err)
	}
}
