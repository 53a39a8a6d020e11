package link

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/internal/util/budget"
)

// The queue must hold what a busy source writes in two round trips between the copy's voters.
func TestQueueHoldsThousandsOfSmallRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newEventQueue(budget.New(1 << 30).Account())
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		events := []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Value: make([]byte, 256)}}}
		pushed := 0
		for q.push(ctx, events) == nil {
			pushed++
		}

		batch, err := q.take(t.Context())
		if err != nil || len(batch) != pushed || pushed < 8000 {
			t.Errorf("the queue took %d revisions, and gave %d: %v", pushed, len(batch), err)
		}
		q.release(batch)
	})
}
