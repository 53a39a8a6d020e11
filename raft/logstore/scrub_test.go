package logstore_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

const scrubGroups = 8

// unpaced lets a Scrub go as fast as it can.
func unpaced(ctx context.Context, _ int) error { return context.Cause(ctx) }

// populatedStore makes a store with several sealed files and one that is written, whose groups 1 to
// scrubGroups hold grow's entries, and returns for each where its log begins and ends.
func populatedStore(t *testing.T, dir string) (*logstore.Store, map[wire.GroupID][2]wire.Index) {
	t.Helper()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 80 << 10, ReserveBytes: -1})
	bounds := map[wire.GroupID][2]wire.Index{}
	for g := wire.GroupID(1); g <= scrubGroups; g++ {
		mustCommit(t, s, newGroup(g))
		bounds[g] = [2]wire.Index{1, 0}
	}

	for round := range 30 {
		var batch []wire.LogUpdate
		for g := wire.GroupID(1); g <= scrubGroups; g++ {
			if (round+int(g))%3 == 0 && round > 3 {
				continue
			}
			b := bounds[g]
			b[1]++
			batch = append(batch, appendEntry(g, b[1], 100*int(g)))
			if round == 20 && g%2 == 0 {
				batch = append(batch, wire.LogUpdate{Group: g, CompactTo: b[1] / 2})
				b[0] = b[1]/2 + 1
			}
			bounds[g] = b
		}
		mustCommit(t, s, batch...)
		s.Flush(t)
	}
	return s, bounds
}

// checkEntries says what is wrong with a group's entries.
func checkEntries(s *logstore.Store, g wire.GroupID, first, last wire.Index) error {
	entries, err := s.Entries(g, nil, first, last+1, 1<<30)
	if err != nil {
		return err
	}
	for i, e := range entries {
		want := appendEntry(g, first+wire.Index(i), 100*int(g)).Entries[0]
		if e.Index != want.Index || !bytes.Equal(e.Data, want.Data) {
			return errors.New("wrong data")
		}
	}
	if len(entries) != int(last+1-first) {
		return errors.New("entries are missing")
	}
	return nil
}

// TestScrub flips bits in all files of a running store. The groups that Scrub reports as damaged
// are no longer served, and all others can be read. A later start agrees: it opens, misses no
// group, and quarantines none that Scrub found intact.
func TestScrub(t *testing.T) {
	rng := rand.New(rand.NewPCG(9, 9))
	flips := 150
	if testenv.Quick() {
		flips = 40
	}

	quarantinedGroups, renewed, halted := 0, 0, 0
	// bbolt's layout differs from run to run, so flips go on until both kinds of damage were seen.
	for i := 0; i < flips || i < 1000 && (quarantinedGroups == 0 || renewed == 0); i++ {
		dir := filepath.Join(t.TempDir(), "log")
		s, bounds := populatedStore(t, dir)
		names := segmentFiles(t, dir)
		what := flip(t, names[rng.IntN(len(names))], rng, i)
		res, err := s.Scrub(t.Context(), unpaced)
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}

		quarantinedGroups += len(res.Damaged)
		if res.Renewed {
			renewed++
		}

		for g, b := range bounds {
			st, _ := s.State(g)
			err := checkEntries(s, g, b[0], b[1])
			var damage *logstore.CorruptionError
			switch {
			case res.Damaged[g] == nil && (err != nil || st.Err != nil):
				t.Errorf("%s: group %d is intact, but: %v, %v", what, g, err, st.Err)
			case res.Damaged[g] != nil &&
				(!errors.As(err, &damage) || st.Err == nil || !errors.As(res.Damaged[g], &damage)):
				t.Errorf("%s: group %d is damaged (%v), but: %v, %v", what, g, res.Damaged[g], err, st.Err)
			}
		}

		if err := s.Commit([]wire.LogUpdate{newGroup(100)}); errors.Is(err, wire.ErrFenced) {
			halted++
			continue // bbolt has met the damage: the node stops
		} else if err != nil {
			t.Fatalf("%s: %v", what, err)
		}

		again, err := s.Scrub(t.Context(), unpaced)
		if err != nil || len(again.Damaged) != 0 {
			t.Errorf("%s: the next pass: %+v, %v", what, again, err)
		}

		s.Close()
		s, err = logstore.Open(logstore.Options{Dir: dir})
		if err != nil {
			t.Errorf("%s: %v", what, err)
			continue
		}

		for g, b := range bounds {
			st, known := s.State(g)
			if !known || (st.Err != nil) != (res.Damaged[g] != nil) {
				t.Errorf("%s: group %d: %v; the start: %v, %v", what, g, res.Damaged[g], known, st.Err)
			}
			if st.Err == nil {
				if err := checkEntries(s, g, b[0], b[1]); err != nil {
					t.Errorf("%s: group %d after the start: %v", what, g, err)
				}
			}
		}
		s.Close()
		os.RemoveAll(dir)
	}

	t.Logf("%d flips: %d groups damaged, %d files renewed, %d halted", flips, quarantinedGroups, renewed, halted)
	if quarantinedGroups == 0 || renewed == 0 {
		t.Error("no flip hit what it should")
	}
}

// TestScrubBesideWork scrubs while groups grow, shrink, are dropped and are created. It finds no
// damage and delays no commit, and a paced scrub ends with its context.
func TestScrubBesideWork(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	s, bounds := populatedStore(t, dir)
	ctx, cancel := context.WithCancel(t.Context())
	var passed atomic.Bool
	scrubbed := make(chan error, 1)
	go func() {
		for {
			res, err := s.Scrub(ctx, unpaced)
			if err == nil && (len(res.Damaged) > 0 || res.Renewed || res.Blobs == 0) {
				err = errors.New("found what is not there")
			}
			if err != nil {
				scrubbed <- err
				return
			}
			passed.Store(true)
		}
	}()
	for n := 0; (n < 300 || !passed.Load()) && len(scrubbed) == 0; n++ {
		g := wire.GroupID(n%scrubGroups + 1)
		b := bounds[g]
		switch {
		case n%50 == 49:
			mustCommit(t, s, wire.LogUpdate{Group: g, Drop: true})
			mustCommit(t, s, newGroup(g))
			bounds[g] = [2]wire.Index{1, 0}
			continue
		case n%20 == 19 && b[1] > b[0]:
			mustCommit(t, s, wire.LogUpdate{Group: g, CompactTo: b[1] - 1})
			b[0] = b[1]
		default:
			b[1]++
			mustCommit(t, s, appendEntry(g, b[1], 100*int(g)))
		}
		bounds[g] = b
	}

	cancel()
	if err := <-scrubbed; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}

	s.Close()
	if _, err := s.Scrub(t.Context(), unpaced); !errors.Is(err, logstore.ErrClosed) {
		t.Errorf("scrub of a closed store: %v", err)
	}
}

// Close waits for the files that a scrub reads. So a scrub that has found damage must not wait for
// a lock that Close holds.
func TestCloseDoesNotDeadlockWithAScrub(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	s, bounds := populatedStore(t, dir)
	last := bounds[1][1]
	corrupt(t, dir, appendEntry(1, last, 100).Entries[0].Data)
	closed := make(chan error, 1)
	var once sync.Once
	closeIt := func() {
		go func() { closed <- s.Close() }()
		for _, err := s.Term(1, last); !errors.Is(err, logstore.ErrClosed); _, err = s.Term(1, last) {
			runtime.Gosched()
		}
	}
	res, err := s.Scrub(t.Context(), func(context.Context, int) error {
		once.Do(closeIt)
		return nil
	})
	if err != nil || res.Damaged[1] == nil {
		t.Errorf("%+v, %v", res, err)
	}
	testenv.NoError(t, <-closed)
}

// TestSpaceReturnsAfterCorruption: a file cannot be drained while one group's entry in it is
// corrupt, and so keeps all later files. Once a scrub has quarantined that group, the entries of
// the others are copied forward and the files are removed.
func TestSpaceReturnsAfterCorruption(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 64 << 10})
	mustCommit(t, s, newGroup(1), newGroup(2), newGroup(3), appendEntry(2, 1, 1000), appendEntry(3, 1, 500))
	s.Flush(t)
	corrupt(t, dir, appendEntry(2, 1, 1000).Entries[0].Data)
	next := wire.Index(1)
	work := func(commits int) {
		for range commits {
			u := appendEntry(1, next, 10_000)
			u.CompactTo = next - 1
			next++
			mustCommit(t, s, u)
			s.Quiesce()
		}
	}
	work(100)
	if n := s.Stats().Generations; n < 10 { // the number of segments
		t.Fatalf("%d files: a corrupt entry was carried along", n)
	}

	res, err := s.Scrub(t.Context(), unpaced)
	if err != nil || res.Damaged[2] == nil || len(res.Damaged) != 1 {
		t.Fatalf("%+v, %v", res, err)
	}

	work(40)
	if n := s.Stats().Generations; n > 4 {
		t.Errorf("%d files hold two entries", n)
	}
	if es, err := s.Entries(3, nil, 1, 2, 1); err != nil || len(es[0].Data) != 500 {
		t.Errorf("the entry beside the damage: %v", err)
	}
}

// corrupt flips a bit of data wherever it occurs in the files in dir.
func corrupt(t *testing.T, dir string, data []byte) {
	t.Helper()
	hit := false
	for _, name := range segmentFiles(t, dir) {
		b, err := os.ReadFile(name)
		must(t, err)
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		must(t, err)
		for at := bytes.Index(b, data); at >= 0; at = bytes.Index(b, data) {
			hit, b[at] = true, b[at]^1
			_, err := f.WriteAt(b[at:at+1], int64(at))
			must(t, err)
		}
		f.Close()
	}
	if !hit {
		t.Fatal("nothing to corrupt")
	}
}

// The active file has a damaged blob without entries, whose content is all in memory. No group is
// quarantined for that: the scrub has a new file begun. Otherwise the next start could not tell
// what the blob held, and would fail (TestLostEnd).
func TestScrubRotatesAwayFromDamage(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	mustCommit(t, s, appendEntry(1, 1, 100))
	mustCommit(t, s, wire.LogUpdate{Group: 1, SetHardState: true, HardState: wire.HardState{Term: 1, Commit: 1}})
	s.Flush(t)
	name := s.ActivePath()
	root, _ := logstore.BlobsRoot(t, name)
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()

	element := make([]byte, 4)
	third := root + 16 + 2*16 // as in TestDamagedKeyHidesNoGroup
	_, err = f.ReadAt(element, third+4)
	must(t, err)
	_, err = f.WriteAt([]byte{0x7f}, third+int64(binary.NativeEndian.Uint32(element)))
	must(t, err)
	res, err := s.Scrub(t.Context(), unpaced)
	if err != nil || !res.Renewed || len(res.Damaged) != 0 {
		t.Fatalf("%+v, %v", res, err)
	}

	s.Quiesce()
	mustCommit(t, s, appendEntry(1, 2, 100))
	if s.ActivePath() == name {
		t.Error("the damaged file is written still")
	}

	s.Close()
	s = openStore(t, logstore.Options{Dir: dir})
	if st, known := s.State(1); !known || st.Err != nil || st.Last != 2 {
		t.Errorf("after a start: %v, %+v", known, st)
	}
}
