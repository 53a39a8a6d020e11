package mvcc_test

import (
	"flag"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

var millionDir = flag.String("million", "", "a directory in which benchmarks keep a keyspace of a million keys between runs")

const million = 1_000_000

// withMillionKeys returns a replica whose keys have values of 256 bytes, and were written in random
// order. It must not be changed.
func withMillionKeys(b *testing.B) *replica {
	r := &replica{t: b, dir: *millionDir}
	if r.dir == "" {
		r.dir = b.TempDir()
	}

	r.open()
	if r.index == million {
		return r
	}

	var batch [][]byte
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(million)[r.index:] {
		batch = append(batch, put(string(objectKey(i)), 256))
		if len(batch) == 1000 {
			r.apply(batch...)
			r.tick(1)
			batch = batch[:0]
		}
	}
	r.apply(batch...)
	must(b, r.Flush())
	return r
}

// listKeys reads the keys from first up to end in one request.
func (r *replica) listKeys(first, end int) []byte {
	return r.query(request(mvccwire.OpRange, &pb.RangeRequest{Key: objectKey(first), RangeEnd: objectKey(end)}))
}

// listInPages reads the keys below end as Kubernetes does. The keyspace has that many keys or more.
func (r *replica) listInPages(end, limit int) {
	page := &pb.RangeRequest{RangeEnd: []byte{0}, Limit: int64(limit)}
	for i := 0; i < end; i += limit {
		page.Key = objectKey(i)
		r.query(request(mvccwire.OpRange, page))
		page.Revision = r.Summary().Revision
	}
}

// A first read begins with an empty cache. A repeated one follows three equal reads.
func BenchmarkListsOfAMillionKeys(b *testing.B) {
	r := withMillionKeys(b)
	short := func(lists int) func() {
		return func() {
			for i := range lists {
				r.listKeys(i*4000, i*4000+250)
			}
		}
	}
	for _, c := range []struct {
		name string
		read func()
	}{
		{"20x250", short(20)},
		{"100x250", short(100)},
		{"250x250", short(250)},
		{"pages62500", func() { r.listInPages(62_500, 500) }},
		{"pagesAll", func() { r.listInPages(million, 500) }},
		{"streamAll", func() {
			must(b, mvcc.StreamRange(
				request(mvccwire.OpRange, everything(0))[1:],
				r.Query,
				func(mvccwire.Answer, bool) error { return nil },
			))
		}},
	} {
		b.Run("first/"+c.name, func(b *testing.B) {
			measure(b, func(int) {
				r.crash()
				c.read()
			})
		})
		b.Run("repeated/"+c.name, func(b *testing.B) {
			r.crash()
			for range 3 {
				c.read()
			}
			measure(b, func(int) { c.read() })
		})
	}
}

// One operation is a batch of 500 puts, of which up to 40 come in a second. Beside them run Tick, a
// compaction every five seconds and a snapshot for each 64 MiB, as in a node. The figure that
// matters is the longest time for which a batch was held up.
func BenchmarkSlowestBatch(b *testing.B) {
	for name, keys := range map[string]int{"overwriting": million, "growing": 100 * million} {
		b.Run(name, func(b *testing.B) {
			r := &replica{t: b, dir: b.TempDir()}
			must(b, os.CopyFS(r.dir, os.DirFS(withMillionKeys(b).dir)))
			r.open()
			var beside sync.WaitGroup
			var ended, freezing atomic.Bool
			beside.Go(func() {
				for ; !ended.Load(); time.Sleep(time.Second / mvcc.TicksPerSecond) {
					r.store.Tick()
				}
			})
			snapshot := func() {
				resumed := make(chan struct{})
				resume := sync.OnceFunc(func() { close(resumed) })
				beside.Go(func() {
					defer freezing.Store(false)
					defer resume()
					frozen, err := r.FreezeBeside(func(*atomic.Uint64) { resume() })
					testenv.NoError(b, err)
					if err == nil {
						testenv.NoError(b, frozen.Close())
					}
				})
				<-resumed
			}
			var slowest time.Duration
			compacted := time.Now()
			revision := r.Summary().Revision
			batch := make([][]byte, 500)
			for n := 1; b.Loop(); n++ {
				for i := range batch {
					batch[i] = put(string(objectKey(rand.N(keys))), 256)
				}
				began := time.Now()
				if began.Sub(compacted) > 5*time.Second {
					batch[0], compacted, revision = compact(revision), began, r.Summary().Revision
				}
				r.Pace()
				r.apply(batch...)
				if n%420 == 0 && !freezing.Swap(true) {
					snapshot()
				}
				slowest = max(slowest, time.Since(began))
				time.Sleep(time.Until(began.Add(time.Second / 40)))
			}
			b.ReportMetric(slowest.Seconds(), "slowest-s")
			ended.Store(true)
			beside.Wait()
		})
	}
}
