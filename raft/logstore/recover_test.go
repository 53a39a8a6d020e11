package logstore

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/testutil/testenv"
)

const firstFile, firstJournal = "g-000001.db", "g-000001.journal"

var must = testenv.Must

func copyOf(t *testing.T, dir string) string {
	to := t.TempDir()
	must(t, os.CopyFS(to, os.DirFS(dir)))
	return to
}

// killedAfter appends n more entries, and returns the directory that a kill would then leave.
func killedAfter(t *testing.T, s *Store, n int) string {
	_, err := appendUpTo(s, n)
	must(t, err)
	s.Quiesce()
	return copyOf(t, s.opts.Dir)
}

// corruptEntry damages the journal's copy of the entry that begins with text.
func corruptEntry(t *testing.T, dir, text string) {
	path := filepath.Join(dir, firstJournal)
	b, err := os.ReadFile(path)
	must(t, err)
	b[bytes.Index(b, []byte(text))] ^= 1
	must(t, os.WriteFile(path, b, 0o600))
}

func countFindings(t *testing.T, dir string) (n int) {
	must(t, Verify(dir, func(Finding) { n++ }))
	return n
}

// wantRefused checks that both Open and Verify find the log in dir damaged.
func wantRefused(t *testing.T, dir string) {
	t.Helper()
	_, err := Open(Options{Dir: dir})
	if _, is := errors.AsType[*CorruptionError](err); !is || countFindings(t, dir) == 0 {
		t.Fatalf("opened with %v", err)
	}
}

func noPace(context.Context, int) error { return nil }

// TestOneFileRolledBack replaces one file of a killed store by an older copy, or removes it.
func TestOneFileRolledBack(t *testing.T) {
	s := open(t, Options{Dir: t.TempDir(), RotateBytes: 1 << 20})
	unused := killedAfter(t, s, 0)
	commit(t, s, create(1))
	at10 := killedAfter(t, s, 10)
	at45 := killedAfter(t, s, 35)
	at49 := killedAfter(t, s, 4)
	at52 := killedAfter(t, s, 3)
	const refused = -1
	for name, tc := range map[string]struct {
		file, from string
		entries    int
	}{
		"journal missing":                {firstJournal, "", refused},
		"journal unused":                 {firstJournal, unused, refused},
		"journal older than bbolt":       {firstJournal, at45, refused},
		"journal older, the count falls": {firstJournal, at49, 49},
		"bbolt missing":                  {firstFile, "", refused},
		"bbolt unused":                   {firstFile, unused, refused},
		"bbolt older than the journal":   {firstFile, at10, refused},
		"bbolt older, the journal helps": {firstFile, at45, 52},
	} {
		t.Run(name, func(t *testing.T) {
			dir := copyOf(t, at52)
			must(t, os.Remove(filepath.Join(dir, tc.file)))
			if tc.from != "" {
				must(t, os.Rename(filepath.Join(copyOf(t, tc.from), tc.file), filepath.Join(dir, tc.file)))
			}
			if tc.entries == refused {
				wantRefused(t, dir)
				return
			}
			s := open(t, Options{Dir: dir})
			wantEntries(t, s, tc.entries)
			if s.Commits() != uint64(tc.entries)+1 {
				t.Errorf("%d commits", s.Commits())
			}
		})
	}
}

// TestCorruptionInTheJournal: the last acknowledged record is corrupted. That is no torn tail, and
// it concerns only its group.
func TestCorruptionInTheJournal(t *testing.T) {
	live, _ := openHooked(t, (*bolt.Tx).Commit)
	commit(t, live, create(2))
	killed := killedAfter(t, live, 3)
	t.Run("offline", func(t *testing.T) {
		dir := copyOf(t, killed)
		r, err := OpenReader(dir, func(c Corrupted) { t.Error(c.Err) })
		must(t, err)
		wantEntries(t, &r.store, 3)
		must(t, r.Close())
		corruptEntry(t, dir, "3@1 ")
		if countFindings(t, dir) == 0 {
			t.Error("Verify finds nothing")
		}
	})
	t.Run("start", func(t *testing.T) {
		dir := copyOf(t, killed)
		corruptEntry(t, dir, "3@1 ")
		if groups := open(t, Options{Dir: dir}).Groups(); groups[0].Err == nil || groups[1].Err != nil {
			t.Errorf("%+v", groups)
		}
		_, err := os.Stat(filepath.Join(dir, firstJournal+badSuffix))
		must(t, err)
	})
	t.Run("read and scrub", func(t *testing.T) {
		s := open(t, Options{Dir: copyOf(t, killed)})
		corruptEntry(t, s.opts.Dir, "3@1 ")
		if _, err := s.Entries(1, nil, 3, 4, 1); err == nil {
			t.Error("the entry is served")
		}
		res, err := s.Scrub(t.Context(), noPace)
		if err != nil || len(res.Damaged) != 1 || res.Damaged[1] == nil {
			t.Errorf("%+v, %v", res, err)
		}
	})
	t.Run("scrub repairs the active one", func(t *testing.T) {
		corruptEntry(t, live.opts.Dir, "3@1 ")
		_, err := live.Scrub(t.Context(), noPace)
		must(t, err)
		wantEntries(t, open(t, Options{Dir: killedAfter(t, live, 1)}), 4)
	})
}

// TestJournalsAreRemoved: the journals of killed processes are removed with their segments, and
// Close leaves none.
func TestJournalsAreRemoved(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	for range 4 {
		s = open(t, Options{Dir: killedAfter(t, s, 3), RotateBytes: 1 << 20})
	}
	must(t, appendOne(s))
	wantEntries(t, s, 13)
	must(t, s.Close())
	names, err := filepath.Glob(filepath.Join(s.opts.Dir, "*"+journalSuffix))
	if len(names) != 0 || err != nil {
		t.Error(names, err)
	}
}

// TestFormat1 opens a directory that version 0.1 wrote, with 12 entries of appendOne, and continues
// in it.
func TestFormat1(t *testing.T) {
	s := open(t, Options{Dir: copyOf(t, "testdata/format1"), RotateBytes: 1 << 20})
	wantEntries(t, s, 12)
	if s.Commits() != 13 {
		t.Errorf("%d commits", s.Commits())
	}
	wantEntries(t, open(t, Options{Dir: killedAfter(t, s, 3)}), 15)
}

// tracedFiles records removals and syncs of the directory.
type tracedFiles struct {
	osFiles
	calls []string
}

func (f *tracedFiles) remove(path string) error {
	f.calls = append(f.calls, filepath.Base(path))
	return f.osFiles.remove(path)
}

func (f *tracedFiles) syncDir(dir string) error {
	f.calls = append(f.calls, "sync")
	return f.osFiles.syncDir(dir)
}

// TestKillWithinRemoval: a process removed a bbolt file and was killed before it synced the
// directory. If the next one removed the journal first, a power cut could bring the file back
// alone, which counts as damage.
func TestKillWithinRemoval(t *testing.T) {
	s, _ := openHooked(t, (*bolt.Tx).Commit)
	old := killedAfter(t, s, 1)
	dir := killedAfter(t, open(t, Options{Dir: copyOf(t, old), RotateBytes: 1 << 20}), 1)
	must(t, os.Rename(filepath.Join(old, firstJournal), filepath.Join(dir, firstJournal)))
	files := &tracedFiles{}
	open(t, Options{Dir: dir, files: files}).Quiesce()
	if slices.Index(files.calls, firstJournal) < slices.Index(files.calls, "sync") {
		t.Error(files.calls)
	}
}
