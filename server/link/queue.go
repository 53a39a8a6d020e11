package link

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/semaphore"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/syncutil"
)

// eventQueue passes watch responses from the goroutine that receives them to the one that replays
// them. It holds at most maxQueuedBytes, and charges them to the keyspace's memory.
type eventQueue struct {
	account *budget.Account
	space   *semaphore.Weighted
	pushed  chan struct{} // wakes take

	mu        sync.Mutex
	responses []queuedEvents // not a channel, whose buffer an idle link would keep
}

// queuedEvents is one response of the watch. It holds only whole revisions.
type queuedEvents struct {
	events      []*mvccpb.Event
	reservation *budget.Reservation
}

func newEventQueue(account *budget.Account) *eventQueue {
	return &eventQueue{
		account: account,
		space:   semaphore.NewWeighted(maxQueuedBytes),
		pushed:  make(chan struct{}, 1),
	}
}

// queueWeight is the share of maxQueuedBytes that a response of size bytes takes. Its lower bound
// admits at most maxQueuedResponses. Its upper bound lets an oversized response in once the queue
// is empty.
func queueWeight(size int64) int64 {
	return min(max(size, maxQueuedBytes/maxQueuedResponses), maxQueuedBytes)
}

// push waits for space, and queues events. They are already allocated, so their memory is charged
// without asking the budget for it.
func (q *eventQueue) push(ctx context.Context, events []*mvccpb.Event) error {
	var size int64
	for _, e := range events {
		size += int64(eventBytes + len(e.Kv.Key) + len(e.Kv.Value))
	}
	if err := q.space.Acquire(ctx, queueWeight(size)); err != nil {
		return err
	}
	reservation := q.account.Reservation()
	reservation.Count(size)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.responses = append(q.responses, queuedEvents{events, reservation})
	syncutil.Notify(q.pushed)
	return nil
}

// take waits for a response, and returns all that are queued. The caller must pass them to release.
func (q *eventQueue) take(ctx context.Context) ([]queuedEvents, error) {
	for {
		select {
		case <-q.pushed:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if batch := q.drain(); len(batch) > 0 {
			return batch, nil
		}
	}
}

func (q *eventQueue) drain() []queuedEvents {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := q.responses
	q.responses = nil
	return batch
}

func (q *eventQueue) release(batch []queuedEvents) {
	for _, response := range batch {
		q.space.Release(queueWeight(response.reservation.Size()))
		response.reservation.Close()
	}
}

// close frees what is left, once both goroutines have ended.
func (q *eventQueue) close() { q.release(q.drain()) }
