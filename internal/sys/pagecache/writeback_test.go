package pagecache

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

func create(t *testing.T) *os.File {
	f, err := os.Create(filepath.Join(t.TempDir(), "f"))
	must(t, err)
	t.Cleanup(func() { _ = f.Close() })
	return f
}

func TestStepsAndEvictionChangeNoByte(t *testing.T) {
	f, want := create(t), make([]byte, 4*stepBytes+7)
	_, _ = rand.NewChaCha8([32]byte{}).Read(want)
	from := 0
	for _, to := range []int{0, stepBytes - 1, stepBytes, stepBytes + 1, len(want)} {
		if n, err := WriteAt(f, want[from:to], int64(from)); n != to-from || err != nil {
			t.Fatalf("bytes %d to %d: wrote %d, %v", from, to, n, err)
		}
		from = to
	}
	must(t, f.Sync())
	Evict(f, stepBytes+1, 0)
	if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the file differs: read %d of %d bytes, %v", len(got), len(want), err)
	}
}

func TestAFailedWriteIsReported(t *testing.T) {
	f := create(t)
	must(t, f.Close())
	if n, err := WriteAt(f, make([]byte, stepBytes), 0); n != 0 || !errors.Is(err, os.ErrClosed) {
		t.Errorf("wrote %d bytes to a closed file, %v", n, err)
	}
}
