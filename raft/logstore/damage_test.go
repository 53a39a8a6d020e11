package logstore_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

const damageSeed, damageSteps = 11, 150

// sampleLog makes a directory of several segments and returns the model of what is in it.
func sampleLog(t *testing.T, dir string) *logstoretest.Model {
	t.Helper()
	s, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: 128 << 10})
	must(t, err)
	m := logstoretest.NewModel(damageSeed)
	for step := range damageSteps {
		must(t, s.Commit(m.Batch(6)))
		if step == damageSteps/2 { // as if started again: the files of two runs
			must(t, s.Close())
			s, err = logstore.Open(logstore.Options{Dir: dir, RotateBytes: 128 << 10})
			must(t, err)
		}
	}
	s.Quiesce()
	must(t, s.Close())
	return m
}

// quarantined skips the groups that the store has quarantined, after checking that it does not
// serve them.
func quarantined(t *testing.T, s *logstore.Store) func(wire.GroupState) bool {
	return func(st wire.GroupState) bool {
		if st.Err == nil {
			return false
		}
		if _, err := s.Entries(st.Group, nil, st.First, st.First+1, 1); err == nil {
			t.Errorf("group %d is quarantined and served", st.Group)
		}
		return true
	}
}

// outcomeCounts counts what became of damaged stores.
type outcomeCounts struct{ refused, quarantined, silent, harmless int }

// checkDamagedCopy opens a damaged copy: what is served must be right, whatever else happens.
func checkDamagedCopy(t *testing.T, dir string, m *logstoretest.Model, n *outcomeCounts) error {
	t.Helper()
	seen := false
	s, err := logstore.Open(logstore.Options{Dir: dir, Events: func(e logstore.Event) {
		if _, ok := e.(logstore.Corrupted); ok {
			seen = true
		}
	}})
	if err != nil {
		n.refused++
		return checkTypedError(err)
	}
	defer s.Close()

	bad := 0
	for _, st := range s.Groups() {
		if st.Err != nil {
			bad++
			if err := checkTypedError(st.Err); err != nil {
				return err
			}
		}
	}

	switch {
	case bad > 0:
		n.quarantined++
	case seen:
		n.harmless++
	default:
		n.silent++
	}
	if bad > 0 && !seen {
		return errors.New("quarantined without an event")
	}
	return m.Diff(s, quarantined(t, s))
}

// checkTypedError returns nil for an error that says what is corrupt.
func checkTypedError(err error) error {
	var damage *logstore.CorruptionError
	var format *logstore.FormatError
	if errors.As(err, &damage) || errors.As(err, &format) {
		return nil
	}
	return fmt.Errorf("not a typed error: %w", err)
}

func segmentFiles(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "g-*.db"))
	if err != nil || len(names) == 0 {
		t.Fatalf("no editions in %s: %v", dir, err)
	}
	return names
}

// TestBitFlips flips one bit anywhere: it is found, or the flipped byte does not matter; wrong data
// is never served, and no group silently loses its end.
func TestBitFlips(t *testing.T) {
	dir := t.TempDir()
	m := sampleLog(t, dir)
	names := segmentFiles(t, dir)
	t.Logf("%d editions", len(names))
	rng := rand.New(rand.NewPCG(8, 8))
	flips := 300
	if testenv.Quick() {
		flips = 60
	}

	var n outcomeCounts
	for i := range flips {
		name := names[rng.IntN(len(names))]
		damage := t.TempDir()
		copyDir(t, dir, damage)
		what := flip(t, filepath.Join(damage, filepath.Base(name)), rng, i)
		if err := checkDamagedCopy(t, damage, m, &n); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		os.RemoveAll(damage)
	}

	t.Logf("%d flips: %+v", flips, n)
	if n.quarantined == 0 {
		t.Error("no flip hit anything")
	}
}

// flip changes one bit of the file; every third one in the first bytes of a page, where bbolt keeps
// its header.
func flip(t *testing.T, name string, rng *rand.Rand, i int) string {
	t.Helper()
	b, err := os.ReadFile(name)
	must(t, err)
	at := rng.IntN(len(b))
	if i%3 == 0 {
		at = at/4096*4096 + rng.IntN(80)
	}
	bit := rng.IntN(8)
	b[at] ^= 1 << bit
	must(t, os.WriteFile(name, b, 0o600))
	return fmt.Sprintf("%s byte %d (page %d+%d) bit %d", filepath.Base(name), at, at/4096, at%4096, bit)
}

// TestFlipWhileOpen flips bits under a running store: a read gives what was written or a
// typed error.
func TestFlipWhileOpen(t *testing.T) {
	dir := t.TempDir()
	m := sampleLog(t, dir)
	rng := rand.New(rand.NewPCG(8, 9))
	found := 0
	// most bits are in no page that a read needs, and the pages differ between runs
	for i := 0; i < 60 || found == 0 && i < 2000; i++ {
		damage := t.TempDir()
		copyDir(t, dir, damage)
		s, err := logstore.Open(logstore.Options{Dir: damage})
		must(t, err)
		names := segmentFiles(t, dir)
		what := flip(t, filepath.Join(damage, filepath.Base(names[rng.IntN(len(names))])), rng, i)
		if err := m.Diff(s, logstoretest.Strict); err != nil {
			found++
			if err := checkTypedError(err); err != nil {
				t.Errorf("%s: %v", what, err)
			}
		}
		s.Close()
		os.RemoveAll(damage)
	}
	if found == 0 {
		t.Error("no flip hit anything")
	}
}

// TestTruncatedFiles cuts a file at any length. The result is a typed error or a quarantine, never
// a SIGBUS, and never a shorter log without a report.
func TestTruncatedFiles(t *testing.T) {
	dir := t.TempDir()
	m := sampleLog(t, dir)
	rng := rand.New(rand.NewPCG(8, 10))
	var n outcomeCounts
	for _, name := range segmentFiles(t, dir) {
		used := usedBytes(t, name)
		cuts := []int64{0, 1, 4095, 4096, 8191, 8192, used - 1, used - 4096}
		for range 6 {
			cuts = append(cuts, rng.Int64N(used))
		}
		for _, cut := range cuts {
			damage := t.TempDir()
			copyDir(t, dir, damage)
			must(t, os.Truncate(filepath.Join(damage, filepath.Base(name)), cut))
			if err := checkDamagedCopy(t, damage, m, &n); err != nil {
				t.Errorf("%s cut to %d of %d: %v", filepath.Base(name), cut, used, err)
			}
			os.RemoveAll(damage)
		}
	}
	if n.silent+n.harmless > 0 {
		t.Errorf("cuts that nobody saw: %+v", n)
	}
}

// usedBytes is the file's length without the preallocated space at its end.
func usedBytes(t *testing.T, name string) int64 {
	t.Helper()
	b, err := os.ReadFile(name)
	must(t, err)
	n := len(bytes.TrimRight(b, "\x00"))
	return int64((n + 4095) / 4096 * 4096)
}

// TestCutWhileOpen truncates files under a running store: reads fail, the process survives.
func TestCutWhileOpen(t *testing.T) {
	dir := t.TempDir()
	m := sampleLog(t, dir)
	s, err := logstore.Open(logstore.Options{Dir: dir})
	must(t, err)
	defer s.Close()

	for range 20 { // some entries in the active file too, not all of them in memory
		must(t, s.Commit(m.Batch(6)))
	}
	for _, name := range segmentFiles(t, dir) {
		// The store removes old files in the background, so one may be gone since it was listed.
		err := os.Truncate(name, 8192)
		if !errors.Is(err, os.ErrNotExist) {
			must(t, err)
		}
	}

	failed := 0
	for _, st := range s.Groups() {
		if st.Last < st.First {
			continue
		}
		if _, err := s.Entries(st.Group, nil, st.First, st.Last+1, 1<<30); err != nil {
			failed++
		}
	}
	if failed == 0 {
		t.Error("truncated files were read")
	}
	if err := s.Commit(m.Batch(6)); err != nil && !errors.Is(err, wire.ErrFenced) {
		t.Errorf("commit: %v", err)
	}
}

// TestGarbageFiles puts noise where segments are.
func TestGarbageFiles(t *testing.T) {
	dir := t.TempDir()
	m := sampleLog(t, dir)
	rng := rand.New(rand.NewPCG(8, 11))
	noise := make([]byte, 64<<10)
	for i := range noise {
		noise[i] = byte(rng.Uint32())
	}

	var n outcomeCounts
	for _, name := range segmentFiles(t, dir) {
		for at := range 3 { // all of it, the second half, one page
			damage := t.TempDir()
			copyDir(t, dir, damage)
			name := filepath.Join(damage, filepath.Base(name))
			b, err := os.ReadFile(name)
			must(t, err)
			switch at {
			case 0:
				b = noise
			case 1:
				copy(b[len(b)/2:], noise)
			default:
				copy(b[rng.IntN(len(b)/4096-2)*4096+8192:][:4096], noise)
			}

			must(t, os.WriteFile(name, b, 0o600))
			if err := checkDamagedCopy(t, damage, m, &n); err != nil {
				t.Errorf("%s, kind %d: %v", filepath.Base(name), at, err)
			}
		}
	}
	t.Logf("%+v", n)
}

// TestQuarantineStays: a group found corrupt stays so through restarts and rotations until it is
// dropped, and accepts no updates meanwhile; the others continue.
func TestQuarantineStays(t *testing.T) {
	dir := t.TempDir()
	s, err := logstore.Open(logstore.Options{Dir: dir})
	must(t, err)
	marker := []byte("the entry that will be damaged, a long and unmistakable one")
	for g := range wire.GroupID(4) {
		u := wire.LogUpdate{Group: g, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1}}}
		u.SetHardState, u.HardState = true, wire.HardState{Term: 1}
		u.Entries = []wire.Entry{{Term: 1, Index: 1, Kind: wire.EntryData, Data: fmt.Appendf(nil, "%d %s", g, marker)}}
		must(t, s.Commit([]wire.LogUpdate{u}))
	}

	s.Close()
	corruptText(t, segmentFiles(t, dir)[0], fmt.Appendf(nil, "2 %s", marker))
	for run := range 3 {
		s, err = logstore.Open(logstore.Options{Dir: dir})
		must(t, err)
		for _, st := range s.Groups() {
			if (st.Err != nil) != (st.Group == 2) {
				t.Errorf("run %d: group %d: %v", run, st.Group, st.Err)
			}
		}
		var fault *logstore.UpdateError
		if err := s.Commit([]wire.LogUpdate{{Group: 2, CompactTo: 1}}); !errors.As(err, &fault) {
			t.Errorf("run %d: update of a quarantined group: %v", run, err)
		}
		u := wire.LogUpdate{Group: 1, SetHardState: true, HardState: wire.HardState{Term: wire.Term(run + 2)}}
		must(t, s.Commit([]wire.LogUpdate{u}))
		s.Close()
	}

	s, err = logstore.Open(logstore.Options{Dir: dir})
	must(t, err)
	must(t, s.Commit([]wire.LogUpdate{{Group: 2, Drop: true}}))
	s.Close()
	// The file stays damaged until it is removed, but that affects no group any more.
	err = logstore.Verify(dir, func(f logstore.Finding) {
		if f.Group != logstore.NoGroup || !f.Harmless {
			t.Errorf("verify: %v", f)
		}
	})
	testenv.NoError(t, err)
}

// TestLostGroupIsKeptAside: if a start or a scrub finds that a group has lost an entry, the files
// with the rest of its log stay as hard links, however many files are removed later. The links go
// when the group is dropped.
func TestLostGroupIsKeptAside(t *testing.T) {
	for name, find := range map[string]func(*logstore.Store, logstore.Options) *logstore.Store{
		"start": func(s *logstore.Store, o logstore.Options) *logstore.Store {
			s.Close()
			return openStore(t, o)
		},
		"scrub": func(s *logstore.Store, _ logstore.Options) *logstore.Store {
			if res, err := s.Scrub(t.Context(), unpaced); err != nil || res.Damaged[1] == nil {
				t.Fatalf("%+v, %v", res, err)
			}
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			o := logstore.Options{Dir: dir, RotateBytes: 64 << 10}
			s := openStore(t, o)
			mustCommit(t, s, newGroup(1), newGroup(2))
			for i := range wire.Index(40) {
				mustCommit(t, s, appendEntry(1, i+1, 5000))
				s.Quiesce()
			}

			corrupt(t, dir, appendEntry(1, 20, 5000).Entries[0].Data)
			s = find(s, o)
			if st, _ := s.State(1); st.Err == nil {
				t.Fatal("the group is served")
			}

			for i := range wire.Index(40) {
				u := appendEntry(2, i+1, 4000)
				u.CompactTo = i
				mustCommit(t, s, u)
				s.Quiesce()
			}

			s.Close()
			s = openStore(t, o)
			s.Quiesce() // a file that is being prepared changes its name
			if n := entriesIn(t, dir, 40); n != 39 {
				t.Errorf("%d entries of 39 are left", n)
			}

			mustCommit(t, s, wire.LogUpdate{Group: 1, Drop: true})
			if names, err := filepath.Glob(filepath.Join(dir, "*.bad")); len(names) != 0 {
				t.Errorf("the group was dropped, and there is %v, %v", names, err)
			}
		})
	}
}

// Another file under a link's name preserves nothing, so it must not pass for the link.
func TestDamagedFilesStayWhileTheirLinksNamesAreTaken(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 64 << 10})
	mustCommit(t, s, newGroup(1), newGroup(2))
	for i := range wire.Index(20) {
		mustCommit(t, s, appendEntry(1, i+1, 5000))
		s.Quiesce()
	}
	for _, path := range segmentFiles(t, dir) {
		must(t, os.WriteFile(path+".bad", nil, 0o600))
	}

	corrupt(t, dir, appendEntry(1, 10, 5000).Entries[0].Data)
	if res, err := s.Scrub(t.Context(), unpaced); err != nil || res.Damaged[1] == nil {
		t.Fatalf("%+v, %v", res, err)
	}
	for last := range wire.Index(40) {
		u := appendEntry(2, last+1, 4000)
		u.CompactTo = last
		mustCommit(t, s, u)
		s.Quiesce()
	}
	if n := entriesIn(t, dir, 20); n != 19 {
		t.Errorf("%d entries of 19 are left", n)
	}
}

// TestDamagedFilesStayUntilTheyAreLinked: while hard links fail, no file is removed, also after a
// restart. Once they work, only the files from before the damage get one, and the log shrinks.
func TestDamagedFilesStayUntilTheyAreLinked(t *testing.T) {
	for _, ending := range []string{"links work again", "the group is dropped"} {
		t.Run(ending, func(t *testing.T) {
			var refuses atomic.Bool
			dir := t.TempDir()
			o := logstore.Options{Dir: dir, RotateBytes: 64 << 10}
			o.RefuseLinksWhile(&refuses)
			s := openStore(t, o)
			mustCommit(t, s, newGroup(1), newGroup(2))
			for i := range wire.Index(20) {
				mustCommit(t, s, appendEntry(1, i+1, 5000))
				s.Quiesce()
			}

			corrupt(t, dir, appendEntry(1, 10, 5000).Entries[0].Data)
			refuses.Store(true)
			if res, err := s.Scrub(t.Context(), unpaced); err != nil || res.Damaged[1] == nil {
				t.Fatalf("%+v, %v", res, err)
			}
			first, lastDamaged := segmentFiles(t, dir)[0], s.ActivePath()

			var last wire.Index
			writeOtherGroup := func(when string) {
				for range 20 {
					u := appendEntry(2, last+1, 4000)
					u.CompactTo = last
					last++
					mustCommit(t, s, u)
					s.Quiesce()
				}
				if n := entriesIn(t, dir, 20); n != 19 {
					t.Fatalf("%s, %d entries of 19 are left", when, n)
				}
			}
			writeOtherGroup("without links")
			must(t, s.Close())
			s = openStore(t, o)
			writeOtherGroup("after a restart")

			wantLastLink := ""
			if ending == "links work again" {
				refuses.Store(false)
				writeOtherGroup("with links")
				wantLastLink = lastDamaged + ".bad"
			} else {
				mustCommit(t, s, wire.LogUpdate{Group: 1, Drop: true})
				s.Quiesce()
			}
			if _, err := os.Stat(first); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("the first file is still part of the log: %v", err)
			}
			links, err := filepath.Glob(filepath.Join(dir, "*.db.bad"))
			must(t, err)
			if lastLink := slices.Max(append(links, "")); lastLink != wantLastLink {
				t.Errorf("the links are %q, and should end with %q", links, wantLastLink)
			}
		})
	}
}

// entriesIn counts the first n entries of group 1 that occur in any file in dir.
func entriesIn(t *testing.T, dir string, n wire.Index) (found int) {
	t.Helper()
	names, _ := filepath.Glob(filepath.Join(dir, "g-*"))
	var all []byte
	for _, name := range names {
		b, err := os.ReadFile(name)
		must(t, err)
		all = append(all, b...)
	}
	for i := range n {
		if bytes.Contains(all, appendEntry(1, i+1, 5000).Entries[0].Data) {
			found++
		}
	}
	return found
}

// corruptText changes a byte inside text, wherever it occurs in the file.
func corruptText(t *testing.T, name string, text []byte) {
	t.Helper()
	b, err := os.ReadFile(name)
	must(t, err)
	n := 0
	for at := 0; at+len(text) <= len(b); at++ {
		if string(b[at:at+len(text)]) == string(text) {
			b[at+len(text)/2] ^= 0x10
			n++
		}
	}
	if n == 0 {
		t.Fatalf("%s does not hold %q", name, text)
	}
	must(t, os.WriteFile(name, b, 0o600))
}

// TestLostEnd: the last commit vanishes, once through the element count of its page, and once with
// its meta page, in which case bbolt silently uses the one before. The shorter log is not served.
// Nor is any other group, because the lost commit may have created one, which could otherwise be
// created again and vote twice.
func TestLostEnd(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	for i := range wire.Index(3) {
		mustCommit(t, s, appendEntry(1, i+1, 500))
	}

	mustCommit(t, s, newGroup(2))
	s.Close()
	name := segmentFiles(t, dir)[0]
	root, meta := logstore.BlobsRoot(t, name)
	for what, at := range map[string]int64{"page count": root + 10, "meta page": meta + 40} {
		damagedDir := t.TempDir()
		copyDir(t, dir, damagedDir)
		name := filepath.Join(damagedDir, filepath.Base(name))
		b, err := os.ReadFile(name)
		must(t, err)
		b[at]-- // a count of 5 blobs becomes one of 4
		must(t, os.WriteFile(name, b, 0o600))
		s, err := logstore.Open(logstore.Options{Dir: damagedDir})
		var damage *logstore.CorruptionError
		if !errors.As(err, &damage) || len(damage.Groups) != 0 {
			t.Errorf("%s: opened with %v", what, err)
		}
		if err == nil {
			_, ok := s.State(2)
			t.Errorf("%s: group 2 is there: %v", what, ok)
			s.Close()
		}
	}
}

// TestDamagedKeyHidesNoGroup: a corrupt key makes only its own blob unreadable. A group that was
// created in a later blob is reported as damaged. If it were taken for one that never existed, it
// would be created again and could vote twice.
func TestDamagedKeyHidesNoGroup(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	mustCommit(t, s, appendEntry(1, 1, 100))
	mustCommit(t, s, newGroup(2))
	mustCommit(t, s, appendEntry(2, 1, 100))
	s.Close()
	name := segmentFiles(t, dir)[0]
	root, _ := logstore.BlobsRoot(t, name)
	b, err := os.ReadFile(name)
	must(t, err)
	// after the page's header and the first element: flags, where the key is, its length,
	// the value's
	second := root + 16 + 16
	b[second+int64(binary.NativeEndian.Uint32(b[second+4:]))] = 0x7f
	must(t, os.WriteFile(name, b, 0o600))
	damaged := map[wire.GroupID]bool{}
	must(t, logstore.Verify(dir, func(f logstore.Finding) { damaged[f.Group] = true }))
	if !damaged[1] || !damaged[2] {
		t.Errorf("damaged: %v", damaged)
	}

	var damage *logstore.CorruptionError
	if _, err := logstore.Open(logstore.Options{Dir: dir}); !errors.As(err, &damage) {
		t.Errorf("opened with %v", err)
	}
}
