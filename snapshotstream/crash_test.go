package snapshotstream_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

const crashSize = 9*chunk + 77

func crashBody(wire.Index) int { return crashSize }

// crashModes are a kill, the worst case of a power cut, and power cuts that keep random changes.
func crashModes(seed uint64, n int) []snapshottest.Survival {
	list := []snapshottest.Survival{snapshottest.All, snapshottest.None}
	for i := range n {
		list = append(list, snapshottest.Torn(rand.New(rand.NewPCG(seed, uint64(i)))))
	}
	return list
}

// cutAtEachStep runs act on a fresh disk with the power cut before its n-th change, for every n,
// until it gets through. It returns the kinds of steps that a cut preceded.
func cutAtEachStep(
	t *testing.T,
	prepare func(*snapshotstream.Store),
	act func(s *snapshotstream.Store) error,
	after func(step string, done bool, disk *snapshottest.Disk),
) map[string]bool {
	t.Helper()
	seen := map[string]bool{}
	for n := 0; ; n++ {
		s, disk := newStore(t)
		prepare(s)
		disk.CutAfter(n)
		err := act(s)
		if err != nil && !errors.Is(err, snapshottest.ErrCut) {
			t.Fatalf("cut after %d: %v", n, err)
		}

		step, cut := "the end", disk.Cut()
		if cut {
			all := disk.Steps()
			step = fmt.Sprintf("%d: %s", n, all[len(all)-1])
			seen[kindOf(all[len(all)-1])] = true
		}

		after(step, err == nil, disk)
		if !cut {
			return seen
		}
	}
}

// kindOf takes names apart: "sync .part".
func kindOf(step string) string {
	what, path, _ := strings.Cut(step, " ")
	if dot := strings.Index(path, "."); dot >= 0 {
		return what + " " + path[dot:]
	}
	return what + " " + path
}

// checkRecovery restarts after a cut, again and again with cuts at each change of the start itself,
// and checks what is there. finished says whether an uninterrupted start finishes what was
// verified.
func checkRecovery(
	t *testing.T,
	step string,
	cut *snapshottest.Disk,
	survives snapshottest.Survival,
) (s *snapshotstream.Store, disk *snapshottest.Disk, finished bool) {
	t.Helper()
	disk = cut.Restart(survives)
	for n := -1; ; n++ {
		disk.CutAfter(n)
		s, err := snapshotstream.Open(config(disk))
		if err != nil && !errors.Is(err, snapshottest.ErrCut) {
			t.Fatalf("%s: %v", step, err)
		}
		if err == nil {
			for _, done := range s.Recovered() {
				if done.Kind == snapshotstream.StepSetAside {
					t.Errorf("%s: a crash leaves a damaged snapshot: %v", step, done)
				}
				finished = finished || done.Kind == snapshotstream.StepAdopt
			}
			disk.CutAfter(-1)
			if err := checkStore(s, disk, 4, crashBody); err != nil {
				t.Errorf("%s: %v", step, err)
			}
			if n >= 0 {
				return s, disk, finished
			}
			disk = cut // the uninterrupted start, once more with cuts
		}
		disk = disk.Restart(survives)
	}
}

// checkReportedIsDurable restarts after a kill, or after another kill before the n-th change of
// that start, and then cuts the power. The snapshots that the last start has listed must survive.
func checkReportedIsDurable(t *testing.T, step string, disk *snapshottest.Disk) {
	t.Helper()
	for n := -1; n < 8; n++ {
		killed := disk.Kill()
		killed.CutAfter(n)
		s, err := snapshotstream.Open(config(killed))
		if errors.Is(err, snapshottest.ErrCut) {
			killed = killed.Kill()
			s, err = snapshotstream.Open(config(killed))
		}
		if err != nil {
			t.Fatalf("%s: %v", step, err)
		}
		listed := indexes(s, 4)
		left := indexes(open(t, killed.Restart(snapshottest.None)), 4)
		if !slices.Equal(listed, left) {
			t.Errorf("%s, %d: listed %v, the power cut leaves %v", step, n, listed, left)
		}
	}
}

// Whenever the power is cut while a snapshot is made, the old ones are there, or the new one and
// the newest of the old.
func TestPowerCutWhileMaking(t *testing.T) {
	seen := cutAtEachStep(t, func(s *snapshotstream.Store) {
		mustMake(t, s, 4, 10, crashSize)
		mustMake(t, s, 4, 11, crashSize)
	}, func(s *snapshotstream.Store) error {
		_, err := tryMake(s, 4, 12, bodyOf(12, crashSize))
		return err
	}, func(step string, done bool, disk *snapshottest.Disk) {
		for i, survives := range crashModes(7, 6) {
			s, _, _ := checkRecovery(t, fmt.Sprintf("%s, survival %d", step, i), disk, survives)
			got := indexes(s, 4)
			isNew := slices.Equal(got, []wire.Index{12, 11})
			isOld := slices.Equal(got, []wire.Index{11, 10})
			if !isNew && (done || !isOld) {
				t.Errorf("%s, survival %d: held %v", step, i, got)
			}
		}
		checkReportedIsDurable(t, step, disk)
	})
	for _, want := range []string{
		"create .snap.tmp", "write .snap.tmp", "sync .snap.tmp", "rename .snap", "syncdir /snap/4", "remove .snap",
	} {
		if !seen[want] {
			t.Errorf("no cut in front of %q: %v", want, seen)
		}
	}
}

// Whenever the power is cut while a snapshot is received and installed, the old ones are there, or
// the new one too; what was reported as durable survives; the transfer resumes there and ends in
// the same bytes.
func TestPowerCutWhileReceiving(t *testing.T) {
	x := source(t, 4, 12, crashSize)
	var reported uint64
	finished := 0 // by a start
	seen := cutAtEachStep(t, func(s *snapshotstream.Store) {
		reported = 0
		mustMake(t, s, 4, 10, crashSize)
		mustMake(t, s, 4, 11, crashSize)
	}, func(s *snapshotstream.Store) error {
		r, err := s.Accept(x.Header())
		if err != nil {
			return err
		}
		for r.Offset() < crashSize {
			if err := feedChunks(r, x, 1); err != nil {
				return err
			}
			reported = r.Durable()
		}
		_, err = finish(r, x)
		return err
	}, func(step string, done bool, disk *snapshottest.Disk) {
		for i, survives := range crashModes(8, 6) {
			step := fmt.Sprintf("%s, survival %d", step, i)
			s, disk, did := checkRecovery(t, step, disk, survives)
			if did {
				finished++
			}
			if got := indexes(s, 4); !slices.Equal(got, []wire.Index{12, 11}) {
				if done || !slices.Equal(got, []wire.Index{11, 10}) {
					t.Errorf("%s: held %v", step, got)
				}
				checkResumes(t, step, s, x, reported)
			}

			if got := indexes(s, 4); !slices.Equal(got, []wire.Index{12, 11}) {
				t.Errorf("%s: held %v in the end", step, got)
			}
			if err := checkStore(s, disk, 4, crashBody); err != nil {
				t.Errorf("%s: in the end: %v", step, err)
			}
		}
		checkReportedIsDurable(t, step, disk)
	})
	if finished == 0 {
		t.Error("no start ever finished what was verified")
	}

	for _, want := range []string{
		"create .part", "write .part", "sync .part", "create .mark", "write .mark", "sync .mark", "syncdir /recv",
		"rename .snap", "syncdir /snap/4", "remove .mark", "remove .snap",
	} {
		if !seen[want] {
			t.Errorf("no cut in front of %q: %v", want, seen)
		}
	}
}

// The same for the first snapshot of a group, whose directory does not exist yet. The power may be
// cut after the verification and before the directory is created. A start that failed on this would
// keep the whole node from starting.
func TestPowerCutWhileReceivingTheFirst(t *testing.T) {
	x := source(t, 4, 12, crashSize)
	seen := cutAtEachStep(t, func(*snapshotstream.Store) {}, func(s *snapshotstream.Store) error {
		_, err := receive(s, x)
		return err
	}, func(step string, done bool, disk *snapshottest.Disk) {
		for i, survives := range crashModes(9, 6) {
			step := fmt.Sprintf("%s, survival %d", step, i)
			s, disk, _ := checkRecovery(t, step, disk, survives)
			if got := indexes(s, 4); len(got) == 0 && !done {
				checkResumes(t, step, s, x, 0)
			}
			if got := indexes(s, 4); !slices.Equal(got, []wire.Index{12}) {
				t.Errorf("%s: held %v in the end", step, got)
			}
			if err := checkStore(s, disk, 4, crashBody); err != nil {
				t.Errorf("%s: in the end: %v", step, err)
			}
		}
		checkReportedIsDurable(t, step, disk)
	})
	for _, want := range []string{"mkdir /snap/4", "syncdir /snap", "rename .snap"} {
		if !seen[want] {
			t.Errorf("no cut in front of %q: %v", want, seen)
		}
	}
}

// The same snapshot comes once more after its group had left the node and come back. The checkpoint
// of the first time, which says that everything was verified, must not reappear beside the second
// time's part.
func TestPowerCutWhileReceivingAgain(t *testing.T) {
	x := source(t, 4, 12, crashSize)
	cutAtEachStep(t, func(s *snapshotstream.Store) {
		_, err := receive(s, x)
		must(t, err)
		must(t, s.Drop(4))
	}, func(s *snapshotstream.Store) error {
		_, err := receive(s, x)
		return err
	}, func(step string, done bool, disk *snapshottest.Disk) {
		for i, survives := range crashModes(10, 20) {
			step := fmt.Sprintf("%s, survival %d", step, i)
			s, disk, _ := checkRecovery(t, step, disk, survives)
			if len(indexes(s, 4)) == 0 && !done {
				checkResumes(t, step, s, x, 0)
			}
			if err := checkStore(s, disk, 4, crashBody); err != nil {
				t.Errorf("%s: in the end: %v", step, err)
			}
		}
	})
}

// checkResumes offers x again and checks that the transfer resumes at the reported offset or later.
func checkResumes(t *testing.T, step string, s *snapshotstream.Store, x *snapshotstream.Snapshot, reported uint64) {
	t.Helper()
	r, err := s.Accept(x.Header())
	if err != nil {
		t.Fatalf("%s: %v", step, err)
	}
	if r.Offset() < reported {
		t.Errorf("%s: %d bytes were noted, it resumes at %d", step, reported, r.Offset())
	}
	if h, err := finish(r, x); err != nil || h.ID != x.Header().ID {
		t.Errorf("%s: %v", step, err)
	}
}

// A killed receiver loses nothing that it had written, checkpointed or not. A kill costs only the
// bytes in flight.
func TestKillLosesNothingWritten(t *testing.T) {
	x := source(t, 4, 12, 200*chunk) // several chunks a window
	s, disk := newStore(t)
	for n := range 200 {
		r, err := s.Accept(x.Header())
		must(t, err)
		if got := r.Offset(); got != uint64(n)*chunk {
			t.Fatalf("after %d chunks it resumes at %d", n, got)
		}
		must(t, feedChunks(r, x, 1))
		disk = disk.Restart(snapshottest.All)
		s = open(t, disk)
	}
	if _, err := receive(s, x); err != nil {
		t.Error(err)
	}
}

// If a disk has lost synced data, that is detected before the transfer resumes, and the checkpoint
// moves back as far as necessary.
func TestCheckpointMovesBack(t *testing.T) {
	x := source(t, 4, 12, 20*chunk)
	for _, first := range []uint64{0, 7, 18, 19} {
		s, disk := newStore(t)
		r, err := s.Accept(x.Header())
		must(t, err)
		must(t, errors.Join(feedChunks(r, x, 20), r.Close()))
		part := fmt.Sprintf("/recv/4-%s.part", x.Header().ID)
		start := disk.Size(part) - 20*(chunk+16)
		must(t, disk.Flip(part, 8*(start+int(first)*(chunk+16)+100)))
		s = open(t, disk)
		r, err = s.Accept(x.Header())
		must(t, err)
		if r.Offset() != first*chunk || r.Durable() != first*chunk {
			t.Errorf("chunk %d is corrupt, it resumes at %d, reported %d", first, r.Offset(), r.Durable())
		}
		if _, err := finish(r, x); err != nil {
			t.Error(err)
		}
	}
}

// After a failed sync nothing is known of what was synced before: the part is deleted, and the
// transfer starts over.
func TestFailedSync(t *testing.T) {
	x := source(t, 4, 12, 20*chunk)
	s, disk := newStore(t)
	r, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(r, x, 5))
	broken := errors.New("broken disk")
	disk.FailSync(fmt.Sprintf("/recv/4-%s.part", x.Header().ID), broken)
	if err := feedChunks(r, x, 1); !errors.Is(err, broken) {
		t.Errorf("the disk broke: %v", err)
	}

	err = errors.Join(r.Close(), checkStore(s, disk, 4, crashBody))
	if err != nil || len(disk.Paths()) != 0 {
		t.Errorf("%v: %v", disk.Paths(), err)
	}

	r, err = s.Accept(x.Header())
	if err != nil || r.Offset() != 0 {
		t.Fatalf("begins at %d: %v", r.Offset(), err)
	}
	if _, err := finish(r, x); err != nil {
		t.Error(err)
	}
}

// A start keeps foreign files and removes unusable ones of its own.
func TestLeftovers(t *testing.T) {
	s, disk := newStore(t)
	mustMake(t, s, 4, 10, crashSize)
	id := strings.Repeat("ab", 16)
	ours := []string{
		"/snap/4/00000000000000000011-00000000000000000003.snap.tmp",
		"/recv/4-" + id + ".part",
		"/recv/5-" + id + ".mark",
	}
	foreign := []string{"/snap/4/readme", "/recv/readme", "/recv/4-" + strings.ToUpper(id) + ".part"}
	for _, path := range slices.Concat(ours, foreign) {
		f, err := disk.Create(path)
		must(t, err)
		_, err = f.WriteAt([]byte("rubbish"), 0)
		must(t, err)
	}

	s = open(t, disk)
	if len(s.Recovered()) != len(ours) {
		t.Errorf("the start did %v", s.Recovered())
	}

	for _, path := range ours {
		if disk.Size(path) >= 0 {
			t.Errorf("%s is still there", path)
		}
	}

	for _, path := range foreign {
		if disk.Size(path) < 0 {
			t.Errorf("%s is gone", path)
		}
	}
}

// A snapshot of a later version makes the start fail without changing anything.
func TestLaterVersionStopsTheStart(t *testing.T) {
	s, disk := newStore(t)
	h := mustMake(t, s, 4, 10, crashSize)
	path := disk.Paths()[0]
	f, err := disk.Open(path)
	must(t, err)
	later := snapshotstream.EncodeHeaderOfVersion(h, 3)
	_, err = f.WriteAt(later, 0)
	must(t, err)
	var version *snapshotstream.VersionError
	if _, err := snapshotstream.Open(config(disk)); !errors.As(err, &version) || version.Version != 3 {
		t.Errorf("opened with %v", err)
	}
	got := make([]byte, len(later))
	if _, err := f.ReadAt(got, 0); err != nil && err != io.EOF || !bytes.Equal(got, later) {
		t.Errorf("the file was changed: %v", err)
	}
}
