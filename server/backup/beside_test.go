//go:build integration

package backup_test

import (
	"context"
	"io"
	"iter"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"flotilla/internal/testutil/admintest"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
)

// interruptedBucket calls interrupt before one of its requests.
type interruptedBucket struct {
	bucket.Bucket
	left      *atomic.Int64
	interrupt func()
}

func (b interruptedBucket) count() {
	if b.left.Add(-1) == -1 {
		b.interrupt()
	}
}

func (b interruptedBucket) Get(ctx context.Context, key string, offset, length int64) (io.ReadCloser, error) {
	b.count()
	return b.Bucket.Get(ctx, key, offset, length)
}

func (b interruptedBucket) List(ctx context.Context, folder string) iter.Seq2[bucket.Object, error] {
	b.count()
	return b.Bucket.List(ctx, folder)
}

// copyBucket returns a reader of a copy of the backup, whose inventory is sealed.
func (c *cluster) copyBucket() *backup.Reader {
	copied := *c
	copied.source.URL = filepath.Join(c.t.TempDir(), "bucket")
	check(c.t, os.CopyFS(copied.source.URL, os.DirFS(c.source.URL)))
	r := copied.reader()
	v, err := r.Stored().ReadInventory(c.t.Context())
	check(c.t, err)
	v = v.With(nil)
	v.Complete = true
	check(c.t, v.Store(c.t.Context(), r.Stored().Bucket, r.Stored().TimelineID))
	return copied.reader()
}

// Each reader is held before each of its requests in turn, while the bucket changes.
func TestReadersReportNoLossBesideAChange(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		gone, g := c.create("gone"), c.createBackedUp("a")
		c.sort()
		c.apply(gone, put("k", "v", 0))
		c.putAndShip(g, "in a pack with the other keyspace")
		c.delete("gone")
		c.putAndShip(g, "in a later pack")
		s := c.nodes[1]
		c.killAll()

		changes := map[string]func(*backup.Reader) error{
			"a purge": func(r *backup.Reader) error {
				_, err := r.Purge(t.Context(), []wire.GroupID{gone})
				return err
			},
			"a sorting": func(r *backup.Reader) error {
				return s.Sorter.SortPacks(t.Context(), &local.Target{TimelineID: r.Stored().TimelineID, Bucket: r.Stored().Bucket})
			},
		}
		for what, change := range changes {
			for name, read := range readers {
				left := new(atomic.Int64)
				for n := int64(0); n == 0 || left.Load() < 0; n++ {
					left.Store(n)
					r := c.copyBucket()
					writer := *r
					r.Stored().Bucket = interruptedBucket{r.Stored().Bucket, left, func() { check(t, change(&writer)) }}
					if err := read(t.Context(), r, g); err != nil {
						t.Errorf("%s with %s before request %d: %v", name, what, n, err)
					}
				}
			}
		}
	})
}

func TestReadersReportNoLossBesideARestoreInPlace(t *testing.T) {
	simulateRunning(t, 1, func(t *testing.T, c *cluster) {
		c.create("a")
		c.createBackedUp("source")
		for _, name := range []string{"restore", "dry run"} {
			left := new(atomic.Int64)
			for n := int64(0); n == 0 || left.Load() < 0; n += 3 {
				left.Store(n)
				old, _ := c.nodes[1].Host.View().Keyspace("a")
				r := c.reader()
				r.Stored().Bucket = interruptedBucket{r.Stored().Bucket, left, func() {
					c.beginRestore(func() {})
					c.wait(contents.ShipInterval)
				}}
				if err := readers[name](t.Context(), r, old); err != nil {
					t.Errorf("%s with a restore before request %d: %v", name, n, err)
				}
				if left.Load() < 0 {
					check(t, admintest.Of(c.nodes[1].Host).Lifecycle.Discard(t.Context(), old))
					c.sort()
				}
			}
		}
	})
}
