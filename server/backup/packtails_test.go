//go:build integration

package backup_test

import (
	"crypto/rand"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/internal/contents"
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
				_, err := s.Keyspaces.Propose(t.Context(), s.Host.Group(k.Group), put("k", string(noise[:size]), 0))
				check(t, err)
			}
			c.wait(contents.ShipInterval)
		}
		packs, err := contents.ListPacks(t.Context(), to.Bucket, to.TimelineID)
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
			_, err := c.nodes[1].ForkCheck.ListHistory(t.Context(), to)
			check(t, err)
			compared, err := c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			check(t, err)
			copies = []ops.BackupCopy{compared.Copies[lost[0].Group], compared.Copies[lost[1].Group]}
			_, err = c.nodes[1].Reconciler.FindLostChanges(t.Context(), to, c.nodes[1].Host.View(), []catalog.Fork{{Shared: wire.MaxNumber}})
			check(t, err)
			c.wait(2 * time.Minute)
			_, err = c.nodes[1].Comparer.Compare(t.Context(), ops.BackupLocation{}, lost)
			check(t, err)
		})
		expect("a recovery", records.MaxPackBytes, func() {
			r := c.reader()
			for range 2 {
				problems, err := r.CheckCopies(t.Context(), copies)
				check(t, errors.Join(append(problems, err)...))
			}
			twin := r.Twin()
			check(t, errors.Join(r.RestoreCopies(t.Context(), copies, func(int, *backup.State, int64) error { return nil })...))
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
