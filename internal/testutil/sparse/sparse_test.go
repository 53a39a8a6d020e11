package sparse

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"flotilla/internal/testutil/testenv"
)

func TestCopyHasTheSameBytesAndHoles(t *testing.T) {
	const size = 4 << 20
	for name, offsets := range map[string][]int64{
		"only a hole":        nil,
		"a hole at each end": {size / 2},
		"data at each end":   {0, size / 2, size - 1},
	} {
		t.Run(name, func(t *testing.T) {
			from, to := t.TempDir(), t.TempDir()
			f, err := os.Create(filepath.Join(from, "log"))
			testenv.Must(t, err)
			defer f.Close()
			testenv.Must(t, f.Truncate(size))
			want := make([]byte, size)
			for i, offset := range offsets {
				want[offset] = byte(i + 1)
				_, err := f.WriteAt(want[offset:offset+1], offset)
				testenv.Must(t, err)
			}

			testenv.Must(t, os.CopyFS(to, DirFS(from)))
			got, err := os.ReadFile(filepath.Join(to, "log"))
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("the copy differs, and has %d bytes: %v", len(got), err)
			}
			if copied, original := blocks(t, to), blocks(t, from); copied > original {
				t.Errorf("the copy takes %d blocks, and the original %d", copied, original)
			}
		})
	}
}

func blocks(t *testing.T, dir string) int64 {
	info, err := os.Stat(filepath.Join(dir, "log"))
	testenv.Must(t, err)
	return info.Sys().(*syscall.Stat_t).Blocks
}
