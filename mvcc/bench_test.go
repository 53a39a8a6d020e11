package mvcc_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc"
)

// measure also reports processor time, which includes the collector and leaves out the disk and
// other processes.
func measure(b *testing.B, f func(i int)) {
	cpu := func() int64 {
		var u syscall.Rusage
		must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return u.Utime.Nano() + u.Stime.Nano()
	}
	b.ReportAllocs()
	before := cpu()
	for i := 0; b.Loop(); i++ {
		f(i)
	}
	b.ReportMetric(float64(cpu()-before)/float64(b.N), "cpu-ns/op")
}

func objectKey(i int) []byte { return fmt.Appendf(nil, "/registry/objects/%08d", i) }

// filled returns a replica with syncs on, whose keys were written in scattered order, and the
// commands that wrote them.
func filled(b *testing.B, keys, size int) (*replica, [][]byte) {
	r, puts := (&replica{t: b, dir: b.TempDir()}).open(), make([][]byte, keys)
	for i := range puts {
		puts[i] = put(string(objectKey(i*7919%keys)), size)
	}
	r.apply(puts...)
	must(b, r.Flush())
	return r, puts
}

func BenchmarkKeyspace(b *testing.B) {
	r, puts := filled(b, 100_000, 256)
	for _, n := range []int{1, 100, 10_000, 100_000} {
		q := request(mvccwire.OpRange, &pb.RangeRequest{Key: objectKey(0), RangeEnd: objectKey(n)})
		b.Run(fmt.Sprint("range", n), func(b *testing.B) { measure(b, func(int) { r.query(q) }) })
	}

	page := everything(0)
	page.Limit = 500
	b.Run("page", func(b *testing.B) { measure(b, func(int) { r.query(request(mvccwire.OpRange, page)) }) })
	one := request(mvccwire.OpRange, &pb.RangeRequest{Key: objectKey(5)})
	b.Run("first", func(b *testing.B) { measure(b, func(int) { r.make(1).query(one) }) })
	for _, n := range []int{100, 1} {
		b.Run(fmt.Sprint("put", n), func(b *testing.B) {
			measure(b, func(i int) {
				r.apply(puts[i*n%len(puts):][:n]...)
				if i*n%5000 == 0 {
					r.tick(1)
				}
			})
		})
	}

	// each list finds a key among the recent changes that no scan has seen
	b.Run("putAndList", func(b *testing.B) {
		list := request(mvccwire.OpRange, &pb.RangeRequest{Key: objectKey(0), RangeEnd: objectKey(10)})
		measure(b, func(i int) {
			r.apply(puts[i%len(puts)])
			r.query(list)
			if i%5000 == 0 {
				r.tick(1)
			}
		})
	})
}

func BenchmarkSnapshot(b *testing.B) {
	for _, size := range []int{256, 4096} {
		r, _ := filled(b, 64<<20/size, size)
		state := r.state()
		b.Run(fmt.Sprint("write", size), func(b *testing.B) {
			measure(b, func(int) { must(b, r.WriteState(io.Discard)) })
		})
		b.Run(fmt.Sprint("restore", size), func(b *testing.B) {
			measure(b, func(int) { must(b, r.Restore(1, bytes.NewReader(state))) })
		})
	}
}

// One operation is a second of 100 replicas with 2,000 keys and three watched writes a second each.
func BenchmarkFleet(b *testing.B) {
	r, puts := filled(b, 2000, 256)
	state, before := r.state(), testenv.LiveHeap()
	var fleet []replica
	for g := range flotilla.GroupID(100) {
		must(b, r.make(g+1).Restore(0, bytes.NewReader(state)))
		fleet = append(fleet, *r)
	}

	measure(b, func(second int) {
		for i := range 3 * len(fleet) {
			r := &fleet[i%len(fleet)]
			r.apply(puts[(second*311+i)%len(puts)])
			if _, err := r.Tail(r.Summary().Revision, 1<<20, true); err != nil {
				b.Fatal(err)
			}
		}
		r.tick(mvcc.TicksPerSecond)
	})
	b.ReportMetric(float64(testenv.LiveHeap()-before)/(1<<20), "heap-MiB")
	r.tick(tickUntilIdle)
	rest := testenv.LiveHeap()
	fleet = nil
	r.store.Abandon()
	b.ReportMetric(float64(rest-testenv.LiveHeap())/100, "resting-B/replica")
}

// One operation is five seconds of a keyspace with 10,000 keys and 15,000 puts a second, which is
// then compacted up to their beginning.
func BenchmarkChurn(b *testing.B) {
	r, puts := filled(b, 10_000, 256)
	batch := make([][]byte, 1500)
	measure(b, func(int) {
		began := r.Summary().Revision
		for range 5 * mvcc.TicksPerSecond {
			for i := range batch {
				batch[i] = puts[rand.N(len(puts))]
			}
			r.apply(batch...)
			r.tick(1)
		}
		r.apply(compact(began))
	})
}
