package snapshotstream_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

func unpaced(ctx context.Context, _ int) error { return context.Cause(ctx) }

// 1,000 random bit flips in stored snapshots: the next scrub finds each, and sets aside that
// snapshot and no other.
func TestScrub(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 12))
	s, disk := newStore(t)
	for flips := range 1000 {
		g := wire.GroupID(rng.IntN(3))
		for _, id := range []wire.GroupID{0, 1, 2} {
			for i := wire.Index(10); len(s.List(id)) < 2; i++ {
				_, err := tryMake(s, id, i, bodyOf(i, int(id)*3*chunk+int(i)))
				if err != nil &&
					!errors.Is(err, snapshotstream.ErrHeld) &&
					!errors.Is(err, snapshotstream.ErrOvertaken) {
					t.Fatal(err)
				}
			}
		}

		victim := s.List(g)[rng.IntN(2)]
		path := fmt.Sprintf("/snap/%d/%020d-%020d.snap", g, victim.Index, victim.Term)
		bit := rng.IntN(8 * disk.Size(path))
		must(t, disk.Flip(path, bit))
		res, err := s.Scrub(t.Context(), unpaced)
		if err != nil || len(res.Damaged) != 1 || res.Damaged[0].Header.ID != victim.ID ||
			!errors.Is(res.Damaged[0].Err, snapshotstream.ErrCorrupt) {
			t.Fatalf("flip %d, bit %d of %s: %+v, %v", flips, bit, path, res, err)
		}

		if got := indexes(s, g); len(got) != 1 || slices.Contains(got, victim.Index) {
			t.Fatalf("flip %d: %v is held still", flips, got)
		}
		if res, err := s.Scrub(t.Context(), unpaced); err != nil || len(res.Damaged) != 0 || res.Snapshots != 5 {
			t.Fatalf("flip %d, the next pass: %+v, %v", flips, res, err)
		}
		must(t, s.Drop(g))
	}
}

// A pass ends with its context, and the snapshot that it reads may be removed meanwhile.
func TestScrubBesideWork(t *testing.T) {
	s := open(t, snapshottest.NewDisk())
	for g := range wire.GroupID(4) {
		mustMake(t, s, g, 10, 20*chunk)
	}

	res, err := s.Scrub(t.Context(), func(context.Context, int) error { return s.Drop(1) })
	if err != nil || len(res.Damaged) != 0 || res.Snapshots != 3 {
		t.Errorf("beside a drop: %+v, %v", res, err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	pieces := 0
	_, err = s.Scrub(ctx, func(ctx context.Context, _ int) error {
		pieces++
		if pieces == 7 {
			cancel()
		}
		return context.Cause(ctx)
	})
	if !errors.Is(err, context.Canceled) || pieces != 7 {
		t.Errorf("cancelled: %v after %d pieces", err, pieces)
	}
}

// VerifyDir finds what a scrub would, changes nothing, and accepts a directory without snapshots.
func TestVerifyDir(t *testing.T) {
	dir := t.TempDir()
	verify := func() (found []snapshotstream.Finding) {
		t.Helper()
		before := filesIn(t, dir)
		must(t, snapshotstream.VerifyDir(dir, func(f snapshotstream.Finding) { found = append(found, f) }))
		if after := filesIn(t, dir); !slices.Equal(before, after) {
			t.Errorf("files were %v and are %v", before, after)
		}
		return found
	}
	if found := verify(); len(found) != 0 {
		t.Errorf("in an empty directory: %v", found)
	}

	s, err := snapshotstream.Open(snapshotstream.Config{Dir: dir, ChunkSize: chunk, ReserveBytes: 1})
	must(t, err)
	mustMake(t, s, 4, 10, 5*chunk)
	mustMake(t, s, 5, 11, 5*chunk)
	x := source(t, 6, 12, 5*chunk)
	r, err := s.Accept(x.Header())
	must(t, err)
	must(t, feedChunks(r, x, 2))
	must(t, r.Close())
	if found := verify(); len(found) != 0 {
		t.Errorf("intact ones: %v", found)
	}

	corrupt(t, filepath.Join(dir, "snap", "4"), 3*chunk)
	corrupt(t, filepath.Join(dir, "recv"), chunk)
	found := verify()
	if len(found) != 2 || found[0].Group != 4 || found[0].Harmless || found[1].Group != 6 || !found[1].Harmless {
		t.Fatalf("found %+v", found)
	}

	_, err = s.Scrub(t.Context(), unpaced)
	must(t, err)
	if found := verify(); len(found) != 2 || !found[0].Harmless || !strings.HasSuffix(found[0].Path, ".bad") {
		t.Errorf("set aside: %+v", found)
	}
}

// corrupt changes a byte of the largest file in dir.
func corrupt(t *testing.T, dir string, at int64) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*[tp]")) // part, snap
	if err != nil || len(names) != 1 {
		t.Fatalf("%v in %s: %v", names, dir, err)
	}
	b, err := os.ReadFile(names[0])
	must(t, err)
	b[at] ^= 4
	must(t, os.WriteFile(names[0], b, 0o600))
}

// filesIn lists name, size and content of what is in dir.
func filesIn(t *testing.T, dir string) (all []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		all = append(all, fmt.Sprintf("%s %d %x", path, len(b), bytes.Count(b, []byte{0})))
		return err
	})
	must(t, err)
	return all
}
