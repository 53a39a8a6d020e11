//go:build integration

package contents

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/backup/bucket"
)

// A tail that does not fit is not kept, and its pack is then downloaded in full. A later tail may
// still fill the room to the last byte.
func TestTailsOfPacksStayWithinTheirLimit(t *testing.T) {
	var requests atomic.Int64
	dir := t.TempDir()
	b, err := bucket.Open(bucket.Location{URL: dir}, &requests)
	testenv.Must(t, err)
	defer b.Close()
	tails := &packTails{dir: t.TempDir()}
	defer tails.close()
	tails.create.Do(tails.createFile)
	tails.limit = 10

	for _, pack := range []struct {
		content   string
		downloads int64
	}{{"first.", 0}, {"large", 1}, {"fits", 0}, {"x", 1}} {
		o := bucket.Object{Key: pack.content, Size: int64(len(pack.content))}
		testenv.Must(t, os.WriteFile(filepath.Join(dir, o.Key), []byte(pack.content), 0o600))
		tails.keep(o, []byte(pack.content))
		requests.Store(0)
		var got strings.Builder
		testenv.Must(t, tails.copyTo(t.Context(), &got, b, o))
		if got.String() != pack.content || requests.Load() != pack.downloads {
			t.Errorf("the pack %q is read as %q in %d requests, want %d",
				pack.content, got.String(), requests.Load(), pack.downloads)
		}
	}

	info, err := tails.file.Stat()
	testenv.Must(t, err)
	if info.Size() != tails.limit {
		t.Errorf("the file has %d bytes, want %d", info.Size(), tails.limit)
	}
}

// Other processes change the free space at any time. So the limit has to be right in only one of
// several tries. The share of 1/16 decides only where less than 4 GiB are free.
func TestLimitOfTailsFollowsTheFreeSpace(t *testing.T) {
	dir := t.TempDir()
	var got, want int64
	for range 100 {
		tails := &packTails{dir: dir}
		tails.keep(bucket.Object{}, nil)
		free, err := fileutil.FreeSpace(dir)
		testenv.Must(t, err)
		got = tails.limit
		want = min(256<<20, free/16)
		tails.close()
		if got == want {
			return
		}
	}
	t.Errorf("the limit is %d bytes, want %d", got, want)
}
