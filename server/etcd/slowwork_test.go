package etcd

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"flotilla"
)

func TestSlowWorkKeepsToItsShareAndServesEveryQueue(t *testing.T) {
	const hash, period = 60 * time.Millisecond, time.Minute
	for _, x := range []struct {
		processors int
		want       float64
		flooded    int
		wait       time.Duration
	}{
		{2, 0.5, 1, hash}, {2, 1, 5, 6 * hash}, {1, 0.5, 5, 12 * hash}, {16, 4, 1, 0}, {16, 8, 5, 2 * hash},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := newSlowWork(0.5, x.processors, 100)
			ctx, stop := context.WithTimeout(t.Context(), period)
			defer stop()
			var busy atomic.Int64
			var flood sync.WaitGroup
			for i := range 50 * x.flooded {
				q, _ := w.join(queueName{keyspace: flotilla.GroupID(1 + i%x.flooded)})
				flood.Go(func() {
					defer q.leave()
					for ctx.Err() == nil {
						q.run(ctx, func() {
							time.Sleep(hash)
							busy.Add(int64(hash))
						})
					}
				})
			}

			time.Sleep(period/2 + hash/2)
			q, _ := w.join(queueName{keyspace: 1, anonymous: true})
			began := time.Now()
			q.run(ctx, func() {})
			q.leave()
			waited := time.Since(began)
			flood.Wait()
			time.Sleep(time.Second) // the last cooldown
			w.mu.Lock()
			defer w.mu.Unlock()

			used := float64(busy.Load()) / float64(period)
			if used > 1.01*x.want || used < 0.9*x.want || waited > x.wait || len(w.queues) > 0 {
				t.Errorf("%+v: used %.2f processors, another queue waited %v, %d queues are left",
					x, used, waited, len(w.queues))
			}
		})
	}
}

func TestSlowWorkLeavesAProcessorFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, began := newSlowWork(0.5, 2, 1), time.Now()
		var both sync.WaitGroup
		for id := range flotilla.GroupID(2) {
			q, _ := w.join(queueName{keyspace: id})
			both.Go(func() { q.run(t.Context(), func() { time.Sleep(time.Second) }) })
		}
		both.Wait()
		if time.Since(began) != 2*time.Second {
			t.Errorf("two computations of a second took %v on two processors, want one after the other",
				time.Since(began))
		}
	})
}

func TestAFullPasswordQueueRefusesNoOtherKeyspace(t *testing.T) {
	w := newSlowWork(0.5, 2, 1)
	_, first := w.join(queueName{keyspace: 1})
	_, second := w.join(queueName{keyspace: 1})
	_, other := w.join(queueName{keyspace: 2})
	if first != nil || other != nil || !errors.Is(second, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Error(first, second, other)
	}
}
