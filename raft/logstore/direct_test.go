package logstore

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/wire"
)

// TestQuotaStillAdmitsTheVotesOfManyGroups: bbolt is out of space, and so many groups vote at once
// that their commit is large.
func TestQuotaStillAdmitsTheVotesOfManyGroups(t *testing.T) {
	const groups = 10_000
	files := &hookedFiles{hook: (*bolt.Tx).Commit}
	s := open(t, Options{Dir: t.TempDir(), RotateBytes: 8 << 20, files: files})
	vote := wire.HardState{Term: 1, Vote: 2}
	var creations, votes []wire.LogUpdate
	for g := wire.GroupID(2); g <= groups; g++ {
		creations = append(creations, create(g))
		votes = append(votes, wire.LogUpdate{Group: g, SetHardState: true, HardState: vote})
	}

	commit(t, s, append(creations, create(1))...)
	must(t, appendOne(s))
	files.hook = func(tx *bolt.Tx) error { return errors.Join(syscall.EDQUOT, tx.Rollback()) }
	commit(t, s, votes...)
	if len(s.writer.buf) < s.opts.directBytes() {
		t.Fatalf("the votes take only %d bytes", len(s.writer.buf))
	}
	if err := appendOne(s); !errors.Is(err, wire.ErrNoSpace) {
		t.Errorf("an entry may take the rest of the journal: %v", err)
	}

	s = reopen(t, s)
	wantEntries(t, s, 1)
	if st, _ := s.State(groups); st.HardState != vote {
		t.Errorf("the vote is lost: %+v", st)
	}
}

// TestBboltMissingAfterLargeCommits: a segment has had only large commits. Its journal must still
// show that it was in use.
func TestBboltMissingAfterLargeCommits(t *testing.T) {
	// with the second, no commit fits into the journal
	for _, rotateBytes := range []int64{4 << 20, 1 << 20} {
		s := open(t, Options{Dir: t.TempDir(), RotateBytes: rotateBytes})
		commit(t, s, create(1))
		for i := range wire.Index(3) {
			commit(t, s, appendUpdate(1, 1, entriesOf(i+1, 1, 1, minDirectBytes)))
		}
		dir := killedAfter(t, s, 0)
		must(t, os.Remove(filepath.Join(dir, firstFile)))
		wantRefused(t, dir)
	}
}

// gatedFiles has the creation of a file wait for gate.
type gatedFiles struct {
	osFiles
	gate sync.Mutex
}

func (f *gatedFiles) open(path string, flag int) (*os.File, error) {
	if flag&os.O_CREATE != 0 {
		f.gate.Lock()
		defer f.gate.Unlock()
	}
	return f.osFiles.open(path, flag)
}

// TestLargeCommitAvoidsADamagedTree: a scrub has found bbolt's tree damaged, and a large commit
// comes before the next file is ready.
func TestLargeCommitAvoidsADamagedTree(t *testing.T) {
	files := &gatedFiles{}
	o := Options{Dir: t.TempDir(), files: files}
	s := open(t, o)
	commit(t, s, create(1))
	must(t, s.Close())
	s = open(t, o) // group 1 is now in the state records
	commit(t, s, create(2), appendUpdate(2, 1, entriesOf(1, 1, 3, 1000)))
	commit(t, s, wire.LogUpdate{Group: 2, Drop: true})
	must(t, appendOne(s))
	root, _ := BlobsRoot(t, s.ActivePath())
	zeroAt(t, s, root, boltfile.PageSize)
	files.gate.Lock()
	res, scrubErr := s.Scrub(t.Context(), noPace)
	err := s.Commit([]wire.LogUpdate{appendUpdate(1, 1, entriesOf(2, 1, 900, 1000))})
	files.gate.Unlock()
	if err != nil || scrubErr != nil || !res.Renewed {
		t.Fatalf("the scrub: %+v, %v; the commit: %v", res, scrubErr, err)
	}
	if len(s.writer.buf) < s.opts.directBytes() {
		t.Fatalf("the commit has only %d bytes", len(s.writer.buf))
	}
	s.Quiesce()
	must(t, appendOne(s))
	wantEntries(t, reopen(t, s), 902)
}

// TestBboltRolledBackBeforeALargeCommit: the copy lacks only commits that were never in the
// journal.
func TestBboltRolledBackBeforeALargeCommit(t *testing.T) {
	for name, tc := range map[string]struct {
		rotateBytes int64
		small       int
	}{
		"after small commits":     {4 << 20, 3},
		"after a large one":       {4 << 20, 0},
		"larger than the journal": {1 << 20, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t, Options{Dir: t.TempDir(), RotateBytes: tc.rotateBytes})
			commit(t, s, create(1), create(2))
			commit(t, s, appendUpdate(2, 1, entriesOf(1, 1, 1, minDirectBytes)))
			older := killedAfter(t, s, tc.small)
			commit(t, s, appendUpdate(2, 1, entriesOf(2, 1, 1, minDirectBytes)))
			dir := killedAfter(t, s, 0)
			if n := countFindings(t, dir); n > 0 {
				t.Fatalf("%d findings in the whole log", n)
			}
			must(t, os.Rename(filepath.Join(older, firstFile), filepath.Join(dir, firstFile)))
			wantRefused(t, dir)
		})
	}
}

// TestOnlyCommitsOfAboutAMegabyteBypassTheJournal: on a cloud's disk, a transaction of bbolt takes
// four times as long as a sync of the journal.
func TestOnlyCommitsOfAboutAMegabyteBypassTheJournal(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir()})
	commit(t, s, create(1))
	for i, size := range []int{100, 256 << 10, 1e6, 512 << 10} {
		before := s.Stats().Journalled
		commit(t, s, appendUpdate(1, 1, entriesOf(wire.Index(i+1), 1, 1, size)))
		if bypassed := s.Stats().Journalled == before; bypassed != (size == 1e6) {
			t.Errorf("a commit of %d bytes has bypassed the journal: %v", size, bypassed)
		}
	}
	if st, _ := open(t, Options{Dir: killedAfter(t, s, 0)}).State(1); st.Last != 4 || st.Err != nil {
		t.Errorf("after a kill: %+v", st)
	}
}

// TestJournalAfterAFullSegmentNeedNotGrow: each growth would hold a commit up for a second sync.
func TestJournalAfterAFullSegmentNeedNotGrow(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir(), RotateBytes: 1 << 20})
	s.Quiesce()
	if info, err := os.Stat(filepath.Join(s.opts.Dir, firstJournal)); err != nil || info.Size() > minJournalBytes {
		t.Errorf("a start has written out a whole journal (%v)", err)
	}
	if got, want := secondJournalBytes(t, s), s.opts.journalBytes(); got != want {
		t.Errorf("the second journal begins with %d bytes, want %d", got, want)
	}
}

// quotaFiles lacks the space to grow any journal but the first.
type quotaFiles struct{ osFiles }

func (f quotaFiles) syncData(file *os.File) error {
	info, err := file.Stat()
	if err != nil {
		return err
	}
	if info.Name() != firstJournal && info.Size() > minJournalBytes {
		return syscall.EDQUOT
	}
	return f.osFiles.syncData(file)
}

// TestJournalThatCannotBeWrittenOutGivesTheSpaceBack: the rotation may need that space.
func TestJournalThatCannotBeWrittenOutGivesTheSpaceBack(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir(), RotateBytes: 1 << 20, files: quotaFiles{}})
	if got := secondJournalBytes(t, s); got > minJournalBytes {
		t.Errorf("the second journal keeps %d bytes", got)
	}
	must(t, appendOne(s))
}

// secondJournalBytes fills the first segment of an empty log, and returns the next journal's size.
func secondJournalBytes(t *testing.T, s *Store) int64 {
	commit(t, s, create(1))
	for i, first := wire.Index(1), s.ActivePath(); s.ActivePath() == first; i++ {
		commit(t, s, appendUpdate(1, 1, entriesOf(i, 1, 1, 100<<10)))
		s.Quiesce()
	}
	info, err := os.Stat(journalPath(s.ActivePath()))
	must(t, err)
	return info.Size()
}
