package scrub

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/disktest"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

var must = testenv.Must

// fixture is a Scrubber over a log of two groups and a snapshot, which records its callbacks.
type fixture struct {
	*Scrubber
	dir     string
	damaged []wire.GroupID
	remade  []wire.GroupID
	events  []Event
}

func newFixture(t *testing.T, dir string) *fixture {
	t.Helper()
	s := &fixture{dir: dir}
	log, err := logstore.Open(logstore.Options{
		Dir:          filepath.Join(s.dir, "log"),
		ReserveBytes: -1,
		RotateBytes:  64 << 10,
	})
	must(t, err)
	t.Cleanup(func() { log.Close() })
	for g := range wire.GroupID(2) {
		u := wire.LogUpdate{
			Group:        g,
			Create:       true,
			Membership:   wire.Membership{Voters: []wire.NodeID{1}},
			SetHardState: true,
			HardState:    wire.HardState{Term: 1},
		}
		u.Entries = []wire.Entry{{
			Term:  1,
			Index: 1,
			Kind:  wire.EntryData,
			Data:  []byte("an entry of group " + g.String()),
		}}
		must(t, log.Commit([]wire.LogUpdate{u}))
	}

	snaps, err := snapshotstream.Open(snapshotstream.Config{Dir: s.dir, ReserveBytes: 1})
	must(t, err)
	w, err := snaps.Create(snapshotstream.State{
		Group:      1,
		Index:      1,
		Term:       1,
		Membership: wire.Membership{Voters: []wire.NodeID{1}},
	})
	must(t, err)
	_, err = w.Write([]byte("a state"))
	must(t, err)
	_, err = w.Commit()
	must(t, err)
	s.Scrubber = New(Config{
		Interval: time.Hour, Log: log, Snapshots: snaps, Busy: func() bool { return false },
		Damaged: func(g wire.GroupID, _ error) { s.damaged = append(s.damaged, g) },
		Remake: func(_ context.Context, g wire.GroupID) error {
			s.remade = append(s.remade, g)
			return nil
		},
		Events: func(e Event) { s.events = append(s.events, e) },
	})
	return s
}

// corrupt changes a byte of text wherever it stands in the files that match.
func (s *fixture) corrupt(t *testing.T, pattern, text string) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(s.dir, pattern))
	if err != nil || len(names) == 0 {
		t.Fatalf("%s: %v, %v", pattern, names, err)
	}

	for _, name := range names {
		f, err := os.OpenFile(name, os.O_RDWR, 0)
		must(t, err)
		b, err := os.ReadFile(name)
		must(t, err)
		for at := 0; at+len(text) <= len(b); at++ {
			if string(b[at:at+len(text)]) == text {
				_, err := f.WriteAt([]byte{b[at] ^ 1}, int64(at))
				must(t, err)
			}
		}
		f.Close()
	}
}

// A pass that finds nothing reports that, and each finding goes to its callback once.
func TestPass(t *testing.T) {
	s := newFixture(t, t.TempDir())
	s.Pass(t.Context())
	p, ok := s.events[0].(Passed)
	if !ok || len(s.events) != 1 || p.Damaged != 0 || p.Snapshots != 1 || p.Bytes == 0 ||
		len(s.damaged)+len(s.remade) != 0 {
		t.Fatalf("intact files: %+v, %v, %v", s.events, s.damaged, s.remade)
	}

	s.corrupt(t, "log/g-*.db", "an entry of group 1")
	s.corrupt(t, "snap/1/*", "a state")
	s.Pass(t.Context())
	s.Pass(t.Context())
	if len(s.damaged) != 1 || s.damaged[0] != 1 || len(s.remade) != 1 || s.remade[0] != 1 {
		t.Errorf("damaged %v, remade %v", s.damaged, s.remade)
	}

	st := s.Stats()
	if st.Passes != 3 || st.Failed != 0 || st.DamagedLogs != 1 || st.DamagedSnapshots != 1 ||
		st.Last.IsZero() || st.Bytes == 0 {
		t.Errorf("%+v", st)
	}

	must(t, s.cfg.Log.Close())
	s.Pass(t.Context())
	f, ok := s.events[len(s.events)-1].(PassFailed)
	if !ok || !errors.Is(f.Err, logstore.ErrClosed) || s.Stats().Failed != 1 {
		t.Errorf("a closed log: %+v", s.events[len(s.events)-1])
	}
}

// Passes are an interval apart. Without an interval there are none.
func TestInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFixture(t, t.TempDir())
		ctx := testenv.Context(t, 3*time.Hour+30*time.Minute)
		s.Run(ctx)
		if n := s.Stats().Passes; n != 3 {
			t.Errorf("%d passes in three hours and a half", n)
		}
		never := New(Config{Interval: -1})
		never.Run(t.Context())
	})
}

func TestPassReadsTheDisk(t *testing.T) {
	disk := disktest.NewDisk(t)
	s := newFixture(t, disk.Dir)
	s.Pass(t.Context())
	left := disk.Corrupt("an entry of group 1")
	disk.Corrupt("a state")
	flipped := left() // some of them in the journal, which no start needs any more
	s.Pass(t.Context())
	s.Pass(t.Context())
	st := s.Stats()
	if st.Passes != 3 || st.DamagedLogs != 1 || st.DamagedSnapshots != 1 || left() == flipped {
		t.Errorf("%+v, and %d of %d bits are still flipped in the log", st, left(), flipped)
	}
	if len(s.damaged) != 0 || len(s.remade) != 1 {
		t.Errorf("replicas given up: %v; snapshots rebuilt: %v", s.damaged, s.remade)
	}
}
