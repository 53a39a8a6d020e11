package pagecache

import (
	"bytes"
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"flotilla/internal/testutil/disktest"
	"flotilla/internal/testutil/testenv"
)

const marker = "the text that rots"

var must = testenv.Must

func written(t *testing.T, dir string) (*os.File, []byte) {
	content := make([]byte, chunkBytes+3*blockBytes+77)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	copy(content[len(content)-len(marker):], marker)
	f, err := os.Create(filepath.Join(dir, "f"))
	must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	_, err = f.Write(content)
	must(t, errors.Join(err, f.Sync()))
	return f, content
}

func TestReadsAreThoseOfTheFile(t *testing.T) {
	f, content := written(t, t.TempDir())
	other := f.Name() + "2"
	must(t, os.WriteFile(other, []byte("another file"), 0o600))
	for _, path := range []string{f.Name(), other, other + "-gone"} {
		r := NewUncachedReader(f, path)
		for _, offset := range []int{0, 1, blockBytes, len(content) - 1, len(content), len(content) + blockBytes} {
			for _, size := range []int{1, blockBytes, len(content)} {
				got, want := make([]byte, size), make([]byte, size)
				n, err := r.ReadAt(got, int64(offset))
				wantN, wantErr := f.ReadAt(want, int64(offset))
				if n != wantN || err != wantErr || !bytes.Equal(got, want) {
					t.Errorf("%s, %d bytes at %d: got %d, %v; want %d, %v", path, size, offset, n, err, wantN, wantErr)
				}
			}
		}
	}
}

func TestCorruptionBelowTheCacheIsSeenAndRewritten(t *testing.T) {
	disk := disktest.NewDisk(t)
	f, content := written(t, disk.Dir)
	left := disk.Corrupt(marker)
	got := make([]byte, len(content))
	if _, err := NewUncachedReader(f, f.Name()).ReadAt(got, 0); err != nil || bytes.Equal(got, content) {
		t.Fatalf("the read misses the corruption: %v", err)
	}
	for _, want := range []bool{true, false} {
		excluded := false
		exclude := func() func() { return func() { excluded = true } }
		rewritten, err := RefreshFile(f.Name(), math.MaxInt64, exclude, func(int) error { return nil })
		if err != nil || rewritten != want || excluded != want || left() != 0 {
			t.Fatalf("rewritten %v and writers excluded %v, want %v; %d bits left, %v",
				rewritten, excluded, want, left(), err)
		}
	}
}
