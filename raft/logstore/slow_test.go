//go:build integration

package logstore_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"testing"

	"flotilla/raft/logstore"
	"flotilla/raft/logstore/logstoretest"
	"flotilla/raft/wire"
)

// TestPowerCut cuts the power during each sync of a journal and each transaction, when any of their
// sectors may be there, and after each commit. Names of files that were not synced are forgotten.
// Files are so small that they are often rotated and drained.
func TestPowerCut(t *testing.T) {
	steps := 90
	if testing.Short() {
		steps = 50
	}

	dir := t.TempDir()
	files := logstore.NewForgetfulFiles()
	type cut struct {
		before, after map[string][]byte
		acked         int
	}
	var cuts []cut
	var acked atomic.Int64
	files.Synced = func(before, after map[string][]byte) { cuts = append(cuts, cut{before, after, int(acked.Load())}) }
	drained := 0
	s, err := logstore.Open(logstore.Options{Dir: dir, RotateBytes: 32 << 10, Events: func(ev logstore.Event) {
		if _, ok := ev.(logstore.Draining); ok {
			drained++ // recorded by Commit, which is called here
		}
	}}.WithFiles(files))
	must(t, err)
	rng := rand.New(rand.NewPCG(4, 4))
	model := logstoretest.NewModel(3)
	for step := range steps {
		must(t, s.Commit(model.Batch(5)))
		acked.Add(1)
		s.Quiesce()
		if err := recoversTo(t, filesAfterPowerCut(t, files, dir), step+1, step+1); err != nil {
			t.Fatalf("step %d, acknowledged: %v", step, err)
		}
		for _, c := range cuts {
			for kind, chance := range map[string]*rand.Rand{"some sectors": rng, "all but the meta pages": nil} {
				if err := recoversTo(t, tornImage(chance, c.before, c.after), c.acked, step+1); err != nil {
					t.Fatalf("step %d, %s: %v", step, kind, err)
				}
			}
		}
		cuts = nil
	}

	must(t, s.Close())
	if drained < 3 {
		t.Errorf("%d files were drained in %d commits", drained, steps)
	}
	checkFiles(t, dir)
}

// TestPowerCutAmongLargeCommits is TestPowerCut for commits that bypass the journal, and so leave
// gaps in its sequences.
func TestPowerCutAmongLargeCommits(t *testing.T) {
	dir := t.TempDir()
	files := logstore.NewForgetfulFiles()
	model := logstoretest.NewModel(3)
	var cuts [][2]map[string][]byte
	files.Synced = func(before, after map[string][]byte) { cuts = append(cuts, [2]map[string][]byte{before, after}) }
	s := openStore(t, logstore.Options{Dir: dir, RotateBytes: 2 << 20}.WithFiles(files))
	rng, direct := rand.New(rand.NewPCG(4, 4)), map[string]int{}
	for step := range len(mixedSteps) {
		path, journalled := s.ActivePath(), s.Stats().Journalled
		mustCommit(t, s, mixedBatch(model, step)...)
		s.Quiesce()
		if s.ActivePath() == path && s.Stats().Journalled == journalled {
			direct[path]++
		}

		err := recoversToFrom(t, filesAfterPowerCut(t, files, dir), step+1, step+1, mixedBatch)
		if err != nil {
			t.Fatalf("step %d, acknowledged: %v", step, err)
		}

		for i, c := range cuts {
			for _, chance := range []*rand.Rand{rng, nil} {
				err := recoversToFrom(t, tornImage(chance, c[0], c[1]), step, step+1, mixedBatch)
				if err != nil {
					t.Fatalf("step %d, sync %d: %v", step, i, err)
				}
			}
		}
		cuts = nil
	}

	found, err := s.Scrub(t.Context(), func(context.Context, int) error { return nil })
	if err != nil || found.Renewed || len(found.Damaged) > 0 {
		t.Errorf("a scrub finds %+v, error %v", found, err)
	}
	if len(direct) < 2 {
		t.Errorf("commits that went straight to bbolt, by file: %v", direct)
	}
}

// TestTooLargeBatch: a batch beyond the limit is refused before bbolt, which would crash, sees it.
func TestTooLargeBatch(t *testing.T) {
	s := openStore(t, logstore.Options{Dir: t.TempDir()})
	mustCommit(t, s, newGroup(1))
	data := make([]byte, wire.MaxEntryData)
	u := appendEntry(1, 1, 0)
	u.Entries = nil
	for i := range wire.Index(33) {
		u.Entries = append(u.Entries, wire.Entry{Term: 1, Index: i + 1, Kind: wire.EntryData, Data: data})
	}
	var fault *logstore.UpdateError
	if err := s.Commit([]wire.LogUpdate{u}); !errors.As(err, &fault) {
		t.Errorf("got %v", err)
	}
	u.Entries = u.Entries[:2]
	mustCommit(t, s, u)
}
