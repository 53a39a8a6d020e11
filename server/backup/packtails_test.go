//go:build integration

package backup

import (
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// Two keyspaces share small packs, and one that is longer than the tail that has its index.
func TestEachPackIsDownloadedOnce(t *testing.T) {
	simulate(t, 1, func(t *testing.T, c *cluster) {
		server, to, lost := c.backUpToS3()
		lost = append(lost, ops.Remains{Group: c.create("b"), Keyspace: "b"})
		noise := make([]byte, records.TailBytes)
		for _, size := range []int{1, records.TailBytes, 1} {
			_, _ = rand.Read(noise) // rand.Read never fails.
			for _, k := range lost {
				s := c.leader(k.Group)
				_, err := s.keyspaces.Propose(t.Context(), s.host.Group(k.Group), put("k", string(noise[:size]), 0))
				check(t, err)
			}
			c.wait(shipInterval)
		}
		packs, err := listPacks(t.Context(), to.bucket, to.timelineID)
		check(t, err)
		if len(packs) != 3 {
			t.Fatalf("the packs are %v", packs)
		}

		var mu sync.Mutex
		downloaded := map[string]int64{}
		server.Fail(func(w http.ResponseWriter, r *http.Request, healthy http.Handler) {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/packs/") {
				answer := httptest.NewRecorder()
				healthy.ServeHTTP(answer, r)
				mu.Lock()
				downloaded[path.Base(r.URL.Path)] += int64(answer.Body.Len())
				mu.Unlock()
			}
			healthy.ServeHTTP(w, r)
		})
		// expect checks that do downloads the last bytes of each pack, up to most, and nothing
		// twice.
		expect := func(what string, most int64, do func()) {
			do()
			mu.Lock()
			defer mu.Unlock()
			for _, o := range packs {
				if got, want := downloaded[path.Base(o.Key)], min(o.Size, most); got != want {
					t.Errorf("%s downloads %d bytes of a pack of %d, want %d", what, got, o.Size, want)
				}
			}
			clear(downloaded)
		}

		var copies []ops.BackupCopy
		expect("the node", records.TailBytes, func() {
			_, err := c.nodes[1].forkCheck.listHistory(t.Context(), to)
			check(t, err)
			compared, err := c.nodes[1].comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			check(t, err)
			copies = []ops.BackupCopy{compared.Copies[lost[0].Group], compared.Copies[lost[1].Group]}
			_, err = findLostChanges(t.Context(), to.reader(), c.nodes[1].host.View(), []catalog.Fork{{Shared: wire.MaxNumber}})
			check(t, err)
			c.wait(2 * time.Minute)
			_, err = c.nodes[1].comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			check(t, err)
		})
		expect("a recovery", records.MaxPackBytes, func() {
			r := c.reader()
			for range 2 {
				problems, err := r.CheckCopies(t.Context(), copies)
				check(t, errors.Join(append(problems, err)...))
			}
			twin := r.Twin()
			check(t, errors.Join(r.RestoreCopies(t.Context(), copies, func(int, *State, int64) error { return nil })...))
			_, err := twin.Terms(t.Context(), "b", lost[1].Group)
			check(t, err)
		})
		expect("a restore of the cluster", records.MaxPackBytes, func() {
			all, err := c.reader().Saved(t.Context(), time.Time{})
			check(t, err)
			defer all.Close()
			all.Begin(t.TempDir())
			for _, k := range lost {
				all.Groups[k.Group].FindTerm(t.Context())
				state, err := all.Groups[k.Group].Open(t.Context())
				check(t, err)
				check(t, errors.Join(state.Write(io.Discard), state.Close()))
			}
		})
	})
}

// A tail that does not fit is not kept, and its pack is then downloaded in full. A later tail may
// still fill the room to the last byte.
func TestTailsOfPacksStayWithinTheirLimit(t *testing.T) {
	var requests atomic.Int64
	dir := t.TempDir()
	b, err := bucket.Open(bucket.Location{URL: dir}, &requests)
	check(t, err)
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
		check(t, os.WriteFile(filepath.Join(dir, o.Key), []byte(pack.content), 0o600))
		tails.keep(o, []byte(pack.content))
		requests.Store(0)
		var got strings.Builder
		check(t, tails.copyTo(t.Context(), &got, b, o))
		if got.String() != pack.content || requests.Load() != pack.downloads {
			t.Errorf("the pack %q is read as %q in %d requests, want %d",
				pack.content, got.String(), requests.Load(), pack.downloads)
		}
	}

	info, err := tails.file.Stat()
	check(t, err)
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
		check(t, err)
		got = tails.limit
		want = min(256<<20, free/16)
		tails.close()
		if got == want {
			return
		}
	}
	t.Errorf("the limit is %d bytes, want %d", got, want)
}
