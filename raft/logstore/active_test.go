package logstore

import (
	"bytes"
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

// hookedFiles lets a test stand in for bbolt's commit.
type hookedFiles struct {
	osFiles
	hook func(*bolt.Tx) error
}

func (f *hookedFiles) commit(tx *bolt.Tx) error { return f.hook(tx) }

// openHooked opens a store with group 1 and a journal of 32 blocks. Later transactions go
// through hook.
func openHooked(t *testing.T, hook func(*bolt.Tx) error) (*Store, *hookedFiles) {
	files := &hookedFiles{hook: (*bolt.Tx).Commit}
	s := open(t, Options{Dir: t.TempDir(), RotateBytes: 1 << 20, files: files})
	commit(t, s, create(1))
	files.hook = hook
	return s, files
}

func appendOne(s *Store) error {
	_, last := s.Bounds(1)
	return s.Commit([]wire.LogUpdate{appendUpdate(1, 1, entriesOf(last+1, 1, 1, 1000))})
}

// appendUpTo appends n entries or stops at an error. It lets the background finish after each.
func appendUpTo(s *Store, n int) (done int, err error) {
	for ; done < n; done++ {
		err = appendOne(s)
		if err != nil {
			break
		}
		s.Quiesce()
	}
	return done, err
}

// wantEntries checks that group 1 holds just the first n entries of appendOne.
func wantEntries(t *testing.T, s *Store, n int) {
	t.Helper()
	_, last := s.Bounds(1)
	entries, err := s.Entries(1, nil, 1, last+1, 1<<30)
	if err != nil || len(entries) != n {
		t.Fatalf("%d entries, want %d: %v", len(entries), n, err)
	}
	for _, e := range entries {
		if !bytes.Equal(e.Data, fillData(e.Index, 1, 1000)) {
			t.Fatalf("entry %d differs", e.Index)
		}
	}
}

func reopen(t *testing.T, s *Store) *Store {
	t.Helper()
	must(t, s.Close())
	return open(t, Options{Dir: s.opts.Dir})
}

// TestSyncsInTheLongRun: once the journal has its size, a commit costs one sync, and each quarter
// of the journal one transaction.
func TestSyncsInTheLongRun(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	_, warm := appendUpTo(s, 40)
	a := s.Stats()
	if _, err := appendUpTo(s, 80); err != nil || warm != nil {
		t.Fatal(warm, err)
	}
	b := s.Stats()
	if b.Journalled-a.Journalled != 80 || b.Transactions-a.Transactions != 10 || b.Fdatasyncs-a.Fdatasyncs != 80+2*10 {
		t.Errorf("80 commits led from %+v to %+v", a, b)
	}
}

func TestFileBytesCountTheJournal(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	_, err := appendUpTo(s, 40)
	must(t, err)
	a := s.writer.active.source.active
	journal, err := a.journalFile.Stat()
	must(t, err)
	if got, want := s.Stats().FileBytes, a.size()+journal.Size(); got != want {
		t.Errorf("the files take %d bytes, want %d", got, want)
	}
}

// TestSlowBbolt: while a transaction hangs, commits continue until the journal is full, and then
// wait. Reads continue throughout.
func TestSlowBbolt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		s, _ := openHooked(t, func(tx *bolt.Tx) error {
			<-resume
			return tx.Commit()
		})
		go func() {
			for range 100 {
				testenv.NoError(t, appendOne(s))
			}
		}()
		synctest.Wait()
		wantEntries(t, s, int(s.opts.journalBytes()/journal.BlockBytes)-1)
		close(resume)
		synctest.Wait()
		wantEntries(t, reopen(t, s), 100)
	})
}

// TestQuota: bbolt runs out of space that the file system had reported as free. Entries are
// refused, votes are accepted, and nothing is lost.
func TestQuota(t *testing.T) {
	for _, errno := range []error{syscall.EDQUOT, syscall.ENOSPC} {
		for _, heals := range []bool{true, false} {
			s, files := openHooked(t, func(tx *bolt.Tx) error { return errors.Join(errno, tx.Rollback()) })
			n, err := appendUpTo(s, 100)
			if !errors.Is(err, wire.ErrNoSpace) || s.Fenced() != nil { // Fenced means halted
				t.Fatalf("%v: %v", errno, err)
			}

			s.rotateEarly() // a rotation that fails must not hold up the vote
			s.Quiesce()
			vote := wire.HardState{Term: 1, Vote: 2}
			commit(t, s, create(2), wire.LogUpdate{Group: 2, SetHardState: true, HardState: vote})
			if heals {
				files.hook = (*bolt.Tx).Commit
				_, err := appendUpTo(s, 50)
				must(t, err)
				n += 50
			}

			s = reopen(t, s)
			wantEntries(t, s, n)
			if st, _ := s.State(2); st.HardState != vote {
				t.Errorf("the vote is lost: %+v", st)
			}
		}
	}
}

// TestFailedFlushHaltsTheStore: a transaction fails in the background. The next commit is refused,
// and a start finds all earlier ones.
func TestFailedFlushHaltsTheStore(t *testing.T) {
	for name, hook := range map[string]func(*bolt.Tx) error{
		"write fails":               func(tx *bolt.Tx) error { return errors.Join(syscall.EIO, tx.Rollback()) },
		"no space at the last sync": func(tx *bolt.Tx) error { return errors.Join(syscall.ENOSPC, tx.Commit()) },
		"panic":                     func(*bolt.Tx) error { panic("page already freed") },
	} {
		t.Run(name, func(t *testing.T) {
			s, _ := openHooked(t, hook)
			n, err := appendUpTo(s, 100)
			if n != 8 || !errors.Is(err, wire.ErrFenced) || errors.Is(err, wire.ErrNoSpace) {
				t.Fatalf("after %d commits: %v", n, err)
			}
			wantEntries(t, s, 8)
			wantEntries(t, reopen(t, s), 8)
		})
	}
}

// zeroAt overwrites n bytes at off of the active bbolt file.
func zeroAt(t *testing.T, s *Store, off, n int64) {
	f, err := os.OpenFile(s.ActivePath(), os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteAt(make([]byte, n), off)
	must(t, errors.Join(err, f.Close()))
}

// TestLostMetaPagesHangNobody: without its meta pages the active file fails reads and commits, and
// can still be closed.
func TestLostMetaPagesHangNobody(t *testing.T) {
	for name, damage := range map[string]func(*Store){
		"zeroed": func(s *Store) { zeroAt(t, s, 0, 2*boltfile.PageSize) },
		"cut":    func(s *Store) { must(t, os.Truncate(s.ActivePath(), 0)) },
	} {
		s, _ := openHooked(t, (*bolt.Tx).Commit)
		_, err := appendUpTo(s, 10)
		must(t, err)
		damage(s)
		for range 2 {
			_, err := s.Entries(1, nil, 1, 2, 1)
			if _, is := errors.AsType[*CorruptionError](err); !is {
				t.Errorf("%s: read: %v", name, err)
			}
		}
		if _, err := appendUpTo(s, 10); !errors.Is(err, wire.ErrFenced) {
			t.Errorf("%s: commit: %v", name, err)
		}
		must(t, s.Close())
	}
}

// TestScrubFlushesIntoNoDamagedTree: bbolt's tree is damaged where it holds no live entry. The
// store rotates away from the file and loses nothing.
func TestScrubFlushesIntoNoDamagedTree(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	s = reopen(t, s) // group 1 is now in the state records
	commit(t, s, create(2), appendUpdate(2, 1, entriesOf(1, 1, 3, 1000)))
	s.Flush(t)
	commit(t, s, wire.LogUpdate{Group: 2, Drop: true})
	must(t, appendOne(s))
	root, _ := BlobsRoot(t, s.ActivePath())
	zeroAt(t, s, root, boltfile.PageSize)
	if res, err := s.Scrub(t.Context(), noPace); err != nil || !res.Renewed {
		t.Fatalf("%+v, %v", res, err)
	}
	s.Quiesce()
	must(t, appendOne(s))
	wantEntries(t, reopen(t, s), 2)
}

// TestDrainOutlastsRefusal: a commit that carried moved entries is refused. A later one moves them,
// so the old file is still removed.
func TestDrainOutlastsRefusal(t *testing.T) {
	s, files := openHooked(t, (*bolt.Tx).Commit)
	must(t, appendOne(s))
	commit(t, s, create(2))
	s.rotateEarly()
	s.Quiesce()
	must(t, appendOne(s)) // rotates, and begins the drain
	s.Quiesce()
	files.hook = func(tx *bolt.Tx) error { return errors.Join(syscall.EDQUOT, tx.Rollback()) }
	large := appendUpdate(2, 1, entriesOf(1, 1, 1, int(s.opts.journalBytes())))
	if err := s.Commit([]wire.LogUpdate{large}); !errors.Is(err, wire.ErrNoSpace) {
		t.Fatal(err)
	}

	files.hook = (*bolt.Tx).Commit
	_, err := appendUpTo(s, 2)
	must(t, err)
	wantEntries(t, s, 4)
	if s.Stats().Generations != 1 {
		t.Errorf("%d editions", s.Stats().Generations)
	}
}

// A worker waits while it reads for a lagging follower, so many small records must not cost a
// transaction each.
func TestReadSharesOneTransaction(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	_, err := appendUpTo(s, 100)
	must(t, err)
	wantEntries(t, s, 100)
	if n := testing.AllocsPerRun(10, func() { _, _ = s.Entries(1, nil, 1, 101, 1<<30) }); n > 800 {
		t.Errorf("%.0f allocations for 100 records, want about 500", n)
	}
}

func TestBulkIsWrittenOnce(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir()})
	commit(t, s, create(1))
	before, total := s.Stats().Journalled, 0
	for _, entries := range []int{1, 900, 1, 1800, 1} {
		commit(t, s, appendUpdate(1, 1, entriesOf(wire.Index(total+1), 1, entries, 1000)))
		total += entries
	}
	if n := s.Stats().Journalled - before; n != 3 {
		t.Errorf("%d commits went through the journal, want the 3 small ones", n)
	}
	wantEntries(t, reopen(t, s), total)
}
