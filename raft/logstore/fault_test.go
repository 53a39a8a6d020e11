package logstore_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"time"
	"weak"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/testutil/leak"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
)

func appendEntry(g wire.GroupID, i wire.Index, size int) wire.LogUpdate {
	return wire.LogUpdate{
		Group: g, SetHardState: true, HardState: wire.HardState{Term: 1},
		Entries: []wire.Entry{{Term: 1, Index: i, Kind: wire.EntryData, Data: bytes.Repeat([]byte{byte(i)}, size)}},
	}
}

func newGroup(g wire.GroupID) wire.LogUpdate {
	return wire.LogUpdate{Group: g, Create: true, Membership: wire.Membership{Voters: []wire.NodeID{1, 2, 3}}}
}

func openStore(t testing.TB, o logstore.Options) *logstore.Store {
	t.Helper()
	s, err := logstore.Open(o)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func mustCommit(t testing.TB, s *logstore.Store, batch ...wire.LogUpdate) {
	t.Helper()
	must(t, s.Commit(batch))
}

// failWrites puts /dev/full, where every write fails with ENOSPC, in the place of the descriptor on
// which path is open, and returns a function that undoes that. bbolt does not notice before
// it writes.
func failWrites(t *testing.T, path string) (repair func()) {
	t.Helper()
	links, err := os.ReadDir("/proc/self/fd")
	testenv.Require(t, err == nil, "/proc: %v", err)
	for _, l := range links {
		fd, _ := strconv.Atoi(l.Name())
		if target, _ := os.Readlink("/proc/self/fd/" + l.Name()); target != path {
			continue
		}
		if info, err := l.Info(); err != nil || info.Mode()&0o200 == 0 { // not open for writing
			continue
		}

		full, err := os.OpenFile("/dev/full", os.O_RDWR, 0)
		testenv.Require(t, err == nil, "/dev/full: %v", err)
		defer full.Close()
		saved, err := syscall.Dup(fd)
		must(t, err)
		must(t, syscall.Dup3(int(full.Fd()), fd, syscall.O_CLOEXEC))
		return func() {
			testenv.NoError(t, syscall.Dup3(saved, fd, syscall.O_CLOEXEC))
			syscall.Close(saved)
		}
	}
	t.Fatalf("%s is not open", path)
	return nil
}

// After a failed commit, the store refuses all later ones, even when the disk works again. Reads
// continue, and show only what the disk was known to hold.
func TestFailedCommitHaltsTheStore(t *testing.T) {
	var events []logstore.Event
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, Events: func(e logstore.Event) { events = append(events, e) }})
	mustCommit(t, s, newGroup(1), appendEntry(1, 1, 100))
	repair := failWrites(t, s.JournalPath())
	err := s.Commit([]wire.LogUpdate{appendEntry(1, 2, 100)})
	repair()
	if !errors.Is(err, wire.ErrFenced) || !errors.Is(err, syscall.ENOSPC) || errors.Is(err, wire.ErrNoSpace) {
		t.Fatalf("failed commit: %v", err)
	}

	if _, last := s.Bounds(1); last != 1 {
		t.Errorf("failed commit is visible: last index %d", last)
	}
	for range 3 {
		if err := s.Commit([]wire.LogUpdate{appendEntry(1, 2, 100)}); !errors.Is(err, wire.ErrFenced) {
			t.Errorf("commit after a failed one: %v", err)
		}
	}

	if es, err := s.Entries(1, nil, 1, 2, 1); err != nil || len(es) != 1 {
		t.Errorf("read of a halted store: %v, %v", es, err)
	}
	if _, ok := events[len(events)-1].(logstore.Fenced); !ok {
		t.Errorf("last event is %T", events[len(events)-1])
	}

	testenv.NoError(t, s.Close())
	s = openStore(t, logstore.Options{Dir: dir}) // the outcome was unknown: either is right
	if _, last := s.Bounds(1); last != 1 && last != 2 {
		t.Errorf("last index %d after the restart", last)
	}
	s.Close()
	checkFiles(t, dir)
}

// On a nearly full disk, entries are refused with wire.ErrNoSpace, while reads and compactions go
// on. The store does not halt, and takes entries again when there is space.
func TestFullDiskRefusesEntriesAndRecovers(t *testing.T) {
	free := int64(1 << 40)
	var events []logstore.Event
	dir := t.TempDir()
	s := openStore(t, logstore.Options{
		Dir: dir, ReserveBytes: 1 << 20,
		FreeBytes: func(string) (int64, error) { return free, nil },
		Events:    func(e logstore.Event) { events = append(events, e) },
	})
	mustCommit(t, s, newGroup(1), appendEntry(1, 1, 100), appendEntry(1, 2, 100))
	free = 1 << 19
	for range 3 {
		err := s.Commit([]wire.LogUpdate{appendEntry(1, 3, 100)})
		if !errors.Is(err, wire.ErrNoSpace) || errors.Is(err, wire.ErrFenced) {
			t.Fatalf("commit on a full disk: %v", err)
		}
	}

	if es, err := s.Entries(1, nil, 1, 3, 1<<20); err != nil || len(es) != 2 {
		t.Errorf("read on a full disk: %v", err)
	}
	mustCommit(t, s, wire.LogUpdate{Group: 1, CompactTo: 1})
	free = 1 << 17
	if err := s.Commit([]wire.LogUpdate{{Group: 1, CompactTo: 2}}); !errors.Is(err, wire.ErrNoSpace) {
		t.Errorf("commit on a disk that is full to the last: %v", err)
	}

	free = 1 << 40
	mustCommit(t, s, appendEntry(1, 3, 100))
	var low, back int
	for _, e := range events {
		switch e.(type) {
		case logstore.SpaceLow:
			low++
		case logstore.SpaceBack:
			back++
		}
	}
	if low != 1 || back != 1 {
		t.Errorf("%d events of low space, %d of space being back", low, back)
	}
	s.Close()
	checkFiles(t, dir)
}

// Only one store can have a directory open, even within one process. Close releases it.
func TestDirectoryIsLockedUntilClose(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir})
	_, err := logstore.Open(logstore.Options{Dir: dir, LockTimeout: 50 * time.Millisecond})
	if !errors.Is(err, logstore.ErrInUse) {
		t.Errorf("second open: %v", err)
	}
	if err := logstore.Verify(dir, func(logstore.Finding) {}); !errors.Is(err, logstore.ErrInUse) {
		t.Errorf("verify of a log in use: %v", err)
	}
	s.Close()
	openStore(t, logstore.Options{Dir: dir, LockTimeout: time.Nanosecond}).Close()
}

// Verify must work on a disk that is mounted read-only. Here the lock file is replaced by a
// directory, which even root can open only for reading.
func TestVerifyNeedsNoWriteAccess(t *testing.T) {
	dir := t.TempDir()
	openStore(t, logstore.Options{Dir: dir}).Close()
	lock := filepath.Join(dir, "lock")
	must(t, errors.Join(os.Remove(lock), os.Mkdir(lock, 0o700)))
	testenv.NoError(t, logstore.Verify(dir, func(f logstore.Finding) { t.Error(f) }))
}

// TestReopenLeavesNothing opens and closes a hundred times, as a host restarted in its process
// does: no descriptor and no file is left over.
func TestReopenLeavesNothing(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	s.Close()
	before := leak.Open(t)
	for i := range wire.Index(100) {
		s, err := logstore.Open(logstore.Options{Dir: dir})
		must(t, err)
		if i%2 == 0 {
			mustCommit(t, s, appendEntry(1, i/2+1, 10))
		}
		must(t, s.Close())
	}

	before.Check(t)
	if names := segmentFiles(t, dir); len(names) > 3 {
		t.Errorf("%d files after a hundred runs", len(names))
	}
	checkFiles(t, dir)
}

// Only the owner can read the log, and files in the directory that are not the store's are
// left alone.
func TestFilesArePrivateAndForeignOnesStay(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "deep", "log")
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	stray := filepath.Join(dir, "README")
	must(t, os.WriteFile(stray, nil, 0o644))
	names, _ := filepath.Glob(filepath.Join(dir, "*"))
	for _, name := range append(names, dir) {
		info, err := os.Stat(name)
		if err == nil && name != stray && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
	}

	s.Close()
	openStore(t, logstore.Options{Dir: dir}).Close()
	if _, err := os.Stat(stray); err != nil {
		t.Error(err)
	}
}

// TestNewerFormat: a file of a later version is refused by a *FormatError, not taken for damage.
func TestNewerFormat(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir})
	mustCommit(t, s, newGroup(1))
	s.Close()
	logstore.RewriteMarker(t, segmentFiles(t, dir)[0], 3)
	var format *logstore.FormatError
	if _, err := logstore.Open(logstore.Options{Dir: dir}); !errors.As(err, &format) {
		t.Errorf("got %v", err)
	}
}

// TestLongReaderDelaysNobody: a read transaction held open on the active file while it grows by
// several times its size does not hold a commit up: the map never has to move.
func TestLongReaderDelaysNobody(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 64 << 20})
	mustCommit(t, s, newGroup(1))
	entered, leave := make(chan struct{}), make(chan struct{})
	done := make(chan error, 1)
	go func() {
		done <- logstore.ActiveDB(s).View(func(*bolt.Tx) error {
			close(entered)
			<-leave
			return nil
		})
	}()
	<-entered
	for i := range wire.Index(40) {
		mustCommit(t, s, appendEntry(1, i+1, 1<<20))
	}

	close(leave)
	testenv.NoError(t, <-done)
	s.Close()
	checkFiles(t, dir)
}

// TestSpaceReturns: what is compacted is given back to the file system, although one idle group has
// an old entry that must be carried along.
func TestSpaceReturns(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 256 << 10})
	mustCommit(t, s, newGroup(1), newGroup(2), appendEntry(2, 1, 1000))
	for i := range wire.Index(400) {
		u := appendEntry(1, i+1, 10_000)
		if i > 10 {
			u.CompactTo = i - 5
		}
		mustCommit(t, s, u)
		s.Quiesce()
	}

	if n := s.Stats().Generations; n > 4 { // the number of segments
		t.Errorf("%d editions hold ten entries", n)
	}
	if es, err := s.Entries(2, nil, 1, 2, 1); err != nil || len(es[0].Data) != 1000 {
		t.Errorf("the idle group's entry: %v", err)
	}
	s.Close()
	checkFiles(t, dir)
}

// TestNeverUnsynced: bbolt is configured to sync every transaction of every file. Without strace,
// TestSyncs cannot run, and this is the only check of that.
func TestNeverUnsynced(t *testing.T) {
	s := openStore(t, logstore.Options{Dir: t.TempDir(), RotateBytes: 32 << 10})
	mustCommit(t, s, newGroup(1))
	files := map[string]bool{}
	for i := wire.Index(1); len(files) < 3 && i < 200; i++ {
		mustCommit(t, s, appendEntry(1, i, 4<<10))
		files[s.ActivePath()] = true
		if db := logstore.ActiveDB(s); db.NoSync || db.NoGrowSync {
			t.Fatalf("commits to %s are not synced", s.ActivePath())
		}
	}
	if len(files) < 3 {
		t.Errorf("%d files: no rotation was seen", len(files))
	}
}

// TestSyncs counts what the kernel sees: one write and one fdatasync for each commit, while the
// journal has space.
func TestSyncs(t *testing.T) {
	if dir := os.Getenv("LOGSTORE_TEST_SYNC_DIR"); dir != "" {
		n, _ := strconv.Atoi(os.Getenv("LOGSTORE_TEST_SYNC_COMMITS"))
		// stays open, because Close flushes to bbolt
		s, err := logstore.Open(logstore.Options{Dir: dir})
		must(t, err)
		mustCommit(t, s, newGroup(1))
		for i := range 7 { // these make the journal grow
			mustCommit(t, s, appendEntry(1, wire.Index(i+1), 80<<10))
		}
		for i := range n {
			mustCommit(t, s, appendEntry(1, wire.Index(i+8), 128))
		}
		return
	}

	syncs, writes := map[int]int{}, map[int]int{}
	for _, n := range []int{10, 60} {
		env := []string{"LOGSTORE_TEST_SYNC_DIR=" + t.TempDir(), fmt.Sprint("LOGSTORE_TEST_SYNC_COMMITS=", n)}
		calls := testenv.Strace(t, env, "-e", "trace=fsync,fdatasync,pwrite64")
		syncs[n] = bytes.Count(calls, []byte("sync("))
		writes[n] = bytes.Count(calls, []byte("pwrite64("))
	}
	if s, w := syncs[60]-syncs[10], writes[60]-writes[10]; s != 50 || w != 50 {
		t.Errorf("50 commits more made %d syncs and %d writes more", s, w)
	}
}

// TestFailedRotationLeaksNothing: the commit that begins a file fails. Close closes that file, too.
func TestFailedRotationLeaksNothing(t *testing.T) {
	dir := t.TempDir()
	before := leak.Open(t)
	s := openStore(t, logstore.Options{Dir: dir})
	s.Quiesce()
	repair := failWrites(t, segmentFiles(t, dir)[0])
	err := s.Commit([]wire.LogUpdate{newGroup(1)})
	repair()
	if !errors.Is(err, wire.ErrNoSpace) {
		t.Fatalf("failed commit: %v", err)
	}
	testenv.NoError(t, s.Close())
	before.Check(t)
}

// TestStoreKeepsNoFrames: entries of followers alias the frame they came in, which many groups
// share. The store must not keep the frame alive for the sake of a small entry.
func TestStoreKeepsNoFrames(t *testing.T) {
	s := openStore(t, logstore.Options{Dir: t.TempDir()})
	mustCommit(t, s, newGroup(1), newGroup(2))
	commit := func() weak.Pointer[byte] {
		frame := make([]byte, 1<<20)
		u := appendEntry(1, 1, 0)
		u.Entries[0].Data = frame[100:200:200]
		mustCommit(t, s, u)
		return weak.Make(&frame[0])
	}
	frame := commit()
	mustCommit(t, s, appendEntry(2, 1, 10)) // the buffers of a commit live until the next one
	runtime.GC()
	if frame.Value() != nil {
		t.Error("an entry of 100 bytes keeps its frame of 1 MiB")
	}
}

// TestFailedWriteScansNothing: a write to bbolt fails while a page that it does not touch is
// unreadable. A scan for free pages would meet that page in a goroutine of bbolt's, and end the
// process.
func TestFailedWriteScansNothing(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 1 << 20})
	first := appendEntry(1, 1, 40<<10)
	mustCommit(t, s, newGroup(1), first)
	b, err := os.ReadFile(s.ActivePath())
	must(t, err)
	// the page's number
	corrupt(t, dir, bytes.Clone(b[bytes.Index(b, first.Entries[0].Data)/4096*4096:][:64]))
	defer failWrites(t, s.ActivePath())()
	if err := s.Commit([]wire.LogUpdate{appendEntry(1, 2, 200<<10)}); err == nil {
		t.Error("a commit too large for the journal did not go to bbolt")
	}
}

// TestFlushAfterFailedWrites: bbolt's own writes meet a full disk again and again. Its tree and its
// free pages stay intact.
func TestFlushAfterFailedWrites(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 1 << 20})
	mustCommit(t, s, newGroup(1))
	for i := range wire.Index(6) {
		// so small that bbolt need not ask /dev/full for its size
		mustCommit(t, s, appendEntry(1, i+1, 10))
		repair := failWrites(t, s.ActivePath())
		err := s.TryFlush()
		repair()
		if !errors.Is(err, wire.ErrNoSpace) {
			t.Fatal(err)
		}
	}

	s.Close()
	checkFiles(t, dir)
	if _, last := openStore(t, logstore.Options{Dir: dir}).Bounds(1); last != 6 {
		t.Errorf("last index %d", last)
	}
}
