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

// TestHistoriesAreLinearizable: while a third of all commands fail in every possible way, the
// callers of many clients see each key behave like one register, revisions included.
func TestHistoriesAreLinearizable(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			if result := history.Check(recordHistory(t, seed, 6, 120), 30*time.Second); result.Err != nil {
				path := t.TempDir() + "/history.html"
				_ = result.Visualize(path)
				t.Errorf("%v; see %s", result.Err, path)
			}
		})
	}
}

// recordHistory runs clients against a faulty cluster and returns their history.
func recordHistory(t *testing.T, seed uint64, clients, ops int) []history.Op {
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
	kinds := []history.Kind{
		history.Get, history.Get, history.Put, history.PutIfRevision, history.PutIfRevision, history.Delete,
	}
	var wg sync.WaitGroup
	for id := range clients {
		cl := c.dial(t)
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, uint64(id)+100))
			seen := map[string]int64{}
			for n := range ops {
				op := history.Op{
					Client: id,
					Kind:   kinds[rng.IntN(6)],
					Key:    fmt.Sprintf("k%d", rng.IntN(3)),
					Value:  fmt.Sprintf("%d/%d", id, n),
				}
				op.IfRevision, op.Begin = seen[op.Key], time.Since(start)
				err := operate(t, cl, &op)
				op.End = time.Since(start)
				if err != nil {
					t.Errorf("%+v: %v", op, err)
					return
				}

				seen[op.Key] = op.Revision
				if op.Kind == history.Delete {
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
	case op.Kind == history.PutIfRevision && errors.Is(err, client.ErrPrecondition) && errors.As(err, &e):
		op.Conflict, op.Revision = true, int64(e.Revision)
	case (op.Kind == history.Get || op.Kind == history.Delete) && errors.Is(err, client.ErrNotFound):
		op.Conflict = op.Kind == history.Delete
	default:
		return err
	}
	return nil
}
