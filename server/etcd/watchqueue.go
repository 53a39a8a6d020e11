package etcd

import (
	"context"

	"flotilla/internal/util/budget"
	"flotilla/mvcc/watch"
	"flotilla/server/keyspaces"
)

// meteredQueue is a watch.Stream whose queue counts in the memory budget, and so do the responses
// that were taken from it until they are passed on. If the budget is exhausted, the watches fall
// behind, where they hold no events.
type meteredQueue struct {
	feed        *keyspaces.Feed
	stream      *watch.Stream
	reservation *budget.Reservation
	queueBytes  int64 // the part of reservation that is for the queue, under the feed's lock
}

// openQueue begins a stream as watch.Hub.Open does. The caller must close the stream, and then the
// reservation.
func (c *call) openQueue(feed *keyspaces.Feed, maxBytes int, wake func()) *meteredQueue {
	q := &meteredQueue{feed: feed, reservation: c.keyspace.tenant.Memory.Reservation()}
	feed.Do(func(h *watch.Hub) {
		q.stream = h.Open(maxBytes, wake)
		q.stream.Meter(q.reserve)
	})
	return q
}

func (q *meteredQueue) reserve(bytes int, exist bool) (counted bool) {
	if exist {
		q.reservation.Count(int64(bytes))
	} else if !q.reservation.TryTakeOptional(int64(bytes)) {
		return false
	}
	q.queueBytes += int64(bytes)
	return true
}

// drain empties the queue into use, whose error it returns. If a watch is behind, it needs the
// history that begins at from.
func (q *meteredQueue) drain(use func([]watch.Response) error) (from int64, behind bool, err error) {
	var (
		responses []watch.Response
		taken     int64
	)
	q.feed.Do(func(*watch.Hub) {
		responses = q.stream.Take()
		from, behind = q.stream.Behind()
		taken, q.queueBytes = q.queueBytes, 0
	})
	if feedCtx := q.feed.Life(); feedCtx.Err() != nil {
		return 0, false, context.Cause(feedCtx)
	}

	err = use(responses)
	if taken > 0 {
		q.reservation.Split(taken).Close()
	}
	return from, behind, err
}
