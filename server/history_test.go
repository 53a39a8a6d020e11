//go:build integration

package server

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/internal/testutil/history"
	"flotilla/raft/wire"
)

// TestHistoriesAreLinearizable: while a third of all commands fail in every possible way, the callers of many clients see each key behave
// like one register, revisions included.
func TestHistoriesAreLinearizable(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			if result := history.Check(record(t, seed, 6, 120), 30*time.Second); result.Err != nil {
				path := t.TempDir() + "/history.html"
				_ = result.Visualize(path)
				t.Errorf("%v; see %s", result.Err, path)
			}
		})
	}
}

// record runs clients against a faulty cluster and returns their history.
func record(t *testing.T, seed uint64, clients, ops int) []history.Op {
	b := newBackend(2)
	var mu sync.Mutex
	faults := rand.New(rand.NewPCG(seed, 1))
	b.fault = func(wire.NodeID, wire.GroupID) fault {
		mu.Lock()
		defer mu.Unlock()
		if faults.IntN(3) > 0 {
			return faultNone
		}
		return fault(1 + faults.IntN(int(faultHang)-1))
	}
	c := newCluster(t, b, 3, defaultLimits())
	start := time.Now()
	var recorded []history.Op
	kinds := []history.Kind{history.Get, history.Get, history.Put, history.PutIfRevision, history.PutIfRevision, history.Delete}
	var wg sync.WaitGroup
	for id := range clients {
		cl := c.dial(t)
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(id)+100))
			seen := map[string]int64{}
			for n := range ops {
				op := history.Op{Client: id, Kind: kinds[rng.IntN(6)], Key: fmt.Sprintf("k%d", rng.IntN(3)), Value: fmt.Sprintf("%d/%d", id, n)}
				op.IfRevision, op.Begin = seen[op.Key], time.Since(start)
				err := operate(t, cl, &op)
				if op.End = time.Since(start); err != nil {
					t.Errorf("%+v: %v", op, err)
					return
				}
				if seen[op.Key] = op.Revision; op.Kind == history.Delete {
					seen[op.Key] = 0
				}
				mu.Lock()
				recorded = append(recorded, op)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return recorded
}

// operate sends op and fills in its answer. It returns an error unless the outcome is certain.
func operate(t *testing.T, cl *client.Client, op *history.Op) (err error) {
	var it client.Item
	var r client.Result
	switch key := []byte(op.Key); op.Kind {
	case history.Get:
		it, err = cl.Get(t.Context(), key)
	case history.Put:
		r, err = cl.Put(t.Context(), key, []byte(op.Value))
	case history.PutIfRevision:
		r, err = cl.PutIf(t.Context(), key, []byte(op.Value), client.Revision(op.IfRevision))
	default:
		r, err = cl.Delete(t.Context(), key)
	}
	var e *client.Error
	switch {
	case err == nil:
		op.Found, op.Revision = string(it.Value), int64(max(it.Revision, r.Revision))
	case errors.Is(err, client.ErrPrecondition) && errors.As(err, &e):
		op.Conflict, op.Revision = true, int64(e.Revision)
	case errors.Is(err, client.ErrNotFound):
		op.Conflict = op.Kind != history.Get
	default:
		return err
	}
	return nil
}

// BenchmarkPut1024 is 1,024 callers of one client on one node, consensus and disk taking no time.
func BenchmarkPut1024(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	value := make([]byte, 128)
	b.ReportAllocs()
	b.SetParallelism(512) // times 2 processors
	b.RunParallel(func(pb *testing.PB) {
		k := key(rand.IntN(10_000))
		for pb.Next() {
			if _, err := cl.Put(b.Context(), k, value); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
}

// BenchmarkPut1 is a single caller: the latency from client to machine and back.
func BenchmarkPut1(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	value := make([]byte, 128)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := cl.Put(b.Context(), key(1), value); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkGet1024 is the same with reads.
func BenchmarkGet1024(b *testing.B) {
	c := newCluster(b, newBackend(4), 1, defaultLimits())
	cl := c.dial(b)
	for i := range 100 {
		if _, err := cl.Put(b.Context(), key(i), make([]byte, 128)); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportAllocs()
	b.SetParallelism(512)
	b.RunParallel(func(pb *testing.PB) {
		k := key(rand.IntN(100))
		for pb.Next() {
			if _, err := cl.Get(b.Context(), k); err != nil {
				b.Error(err)
				return
			}
		}
	})
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "ops/s")
}
