//go:build e2e

package integration

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/internal/testutil/history"
)

var (
	operations = flag.Int64("ops", 8000, "operations of TestLinearizableUnderKills; 100000 is the long run")
	staleReads = flag.Int64("stale-ops", 4000, "operations of TestStaleReadsAreFound")
)

// opsPerKey bounds how much of a history falls on one key; the checker's cost is in the length of a
// key's history.
const opsPerKey = 300

// TestLinearizableUnderKills runs concurrent clients against the cluster while its nodes are killed
// and restarted at random, and asks porcupine whether what they saw is linearizable.
func TestLinearizableUnderKills(t *testing.T) {
	c := startCluster(t)
	h := NewHistory()
	load, stop := context.WithCancel(t.Context())
	defer stop()

	stores := c.stores(t)
	done := make(chan struct{})
	go func() {
		defer close(done)
		runHistory(load, h, stores, *operations, 0, Store.Get)
	}()
	kills := 0
	for alive := true; alive; {
		victim := 1 + rand.IntN(c.Size())
		c.Kill(victim)
		kills++
		c.startAll(t)
		select {
		case <-done:
			alive = false
		case <-time.After(time.Duration(1+rand.IntN(3)) * time.Second):
			// spaces the kills; no check depends on it
		}
	}

	recorded, unsure, failed := h.Counts()
	t.Logf("%d operations, %d writes unknown, %d failed for certain, %d kills", recorded, unsure, failed, kills)
	if recorded < int(*operations)*9/10 {
		t.Errorf("only %d of %d operations succeeded: this was no load", recorded, *operations)
	}
	if unsure*50 > recorded {
		t.Errorf("%d of %d outcomes unknown: more than two in a hundred", unsure, recorded)
	}
	must(t, h.Check())
}

// TestStaleReadsAreFound shows that the check can fail: if reads are served from whatever a node
// happens to have in memory, the history is not linearizable.
func TestStaleReadsAreFound(t *testing.T) {
	c := startCluster(t)
	h := NewHistory()
	runHistory(
		t.Context(),
		h,
		c.stores(t),
		*staleReads,
		0,
		func(s Store, ctx context.Context, key string) ([]byte, uint64, bool, error) {
			return s.(staleReader).GetStale(ctx, key)
		},
	)
	if recorded, _, _ := h.Counts(); recorded < int(*staleReads)*9/10 {
		t.Fatalf("only %d of %d operations succeeded: this was no load", recorded, *staleReads)
	}
	if err := h.Check(); !errors.Is(err, history.ErrNotLinearizable) {
		t.Fatalf("stale reads gave %v, want %v", err, history.ErrNotLinearizable)
	}
}

// staleReader reads from one node's memory without asking the leader.
type staleReader interface {
	GetStale(ctx context.Context, key string) (value []byte, revision uint64, found bool, err error)
}

// runHistory has clients do n operations between them, half of them writes, on a few keys at a
// time. Each client pauses before each operation.
func runHistory(ctx context.Context, h *History, stores []Store, n int64, pause time.Duration,
	read func(Store, context.Context, string) ([]byte, uint64, bool, error),
) {
	var next atomic.Int64
	var wg sync.WaitGroup
	for worker := range *workers {
		wg.Go(func() {
			store := stores[worker%len(stores)]
			for ctx.Err() == nil {
				time.Sleep(pause)
				i := next.Add(1)
				if i > n {
					return
				}

				// Four keys at a time, each for a stretch of the history.
				key := fmt.Sprintf("h-%d-%d", i/(4*opsPerKey), rand.IntN(4))
				attempt, cancel := context.WithTimeout(ctx, waitTimeout)
				op := history.Op{Client: worker, Kind: history.Get, Key: key, Begin: h.Now()}
				if rand.IntN(2) == 0 {
					op.Kind, op.Value = history.Put, fmt.Sprintf("v%d", i)
					revision, err := store.Put(attempt, key, []byte(op.Value), nil)
					op.Outcome, op.Revision = outcomeOf(err), int64(revision)
				} else if value, revision, _, err := read(store, attempt, key); err != nil {
					op.Outcome = history.Refused
				} else {
					op.Found, op.Revision = string(value), int64(revision)
				}
				h.Add(op)
				cancel()
			}
		})
	}
	wg.Wait()
}
