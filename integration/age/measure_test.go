//go:build integration && long

package age

import (
	"errors"
	"io/fs"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing/synctest"

	"flotilla/internal/testutil/testenv"
)

// sampleEvery is the number of waves between two samples. It shares no factor with the periods of
// sorting, retention and shrinking.
const sampleEvery = 7

// quarter has the figures of a quarter of the waves. Those of the nodes are sums over all of them.
type quarter struct {
	heap, goroutines, rows             series
	files, logs, catalogs, otherBytes  series
	objects, SavedCatalog, bucketBytes series
	creates, turnovers                 cost
}

type series struct{ sum, samples float64 }

func (s *series) add(n int64)   { s.sum, s.samples = s.sum+float64(n), s.samples+1 }
func (s *series) mean() float64 { return s.sum / s.samples }

// cost is what the whole process has spent on some tenants.
type cost struct{ tenants, entries, allocations, bytes float64 }

func (c *cost) add(w *world, tenants int, do func()) {
	var before, after runtime.MemStats
	applied := w.host().View().Applied
	runtime.ReadMemStats(&before)
	do()
	runtime.ReadMemStats(&after)
	c.tenants += float64(tenants)
	c.entries += float64(w.host().View().Applied - applied)
	c.allocations += float64(after.Mallocs - before.Mallocs)
	c.bytes += float64(after.TotalAlloc - before.TotalAlloc)
}

func (q *quarter) sample(w *world) {
	synctest.Wait()
	q.heap.add(testenv.LiveHeap())
	q.goroutines.add(int64(runtime.NumGoroutine()))
	q.rows.add(int64(len(w.host().View().Groups)))

	var files, logs, catalogs, others int64
	for _, id := range w.c.Running() {
		w.walk(w.c.Node(id).Dir, func(path string, info fs.FileInfo) {
			files++
			// the files of the log are sparse
			switch used := info.Sys().(*syscall.Stat_t).Blocks * 512; {
			case strings.HasPrefix(path, "log/"):
				logs += used
			case path == "catalog.db":
				catalogs += used
			default:
				others += used
			}
		})
	}

	q.files.add(files)
	q.logs.add(logs)
	q.catalogs.add(catalogs)
	q.otherBytes.add(others)

	var objects, bytes int64
	w.walk(w.bucket, func(path string, info fs.FileInfo) {
		objects++
		switch {
		case info.IsDir():
		case strings.Contains(path, "/groups/0/"):
			q.SavedCatalog.add(info.Size())
		default:
			bytes += info.Size()
		}
	})
	q.objects.add(objects)
	q.bucketBytes.add(bytes)
}

// walk visits the files and folders below root, with their paths from there.
func (w *world) walk(root string, visit func(path string, info fs.FileInfo)) {
	must(w.t, filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			visit(strings.TrimPrefix(path, root+"/"), info)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}))
}
