package etcd

import (
	"context"

	"flotilla/internal/tenant/budget"
	"flotilla/mvcc/watch"
	"flotilla/server/keyspaces"
)

// paidQueue is a watch.Stream whose queue counts in the memory budget, and so do the responses that were taken from it until they
// are passed on. If the budget has no room, the watches fall behind, where they hold no events.
type paidQueue struct {
	feed   *keyspaces.Feed
	stream *watch.Stream
	hold   *budget.Reservation
	owed   int64 // the part of hold that is for the queue, under the feed's lock
}

// openQueue begins a stream as watch.Hub.Open does. The caller must close the stream, and then the hold.
func (c *call) openQueue(feed *keyspaces.Feed, maxBytes int, wake func()) *paidQueue {
	q := &paidQueue{feed: feed, hold: c.keyspace.tenant.Memory.Reservation()}
	feed.Do(func(h *watch.Hub) {
		q.stream = h.Open(maxBytes, wake)
		q.stream.Meter(q.pay)
	})
	return q
}

func (q *paidQueue) pay(bytes int, exist bool) (counted bool) {
	if exist {
		q.hold.Count(int64(bytes))
	} else if !q.hold.TrySpare(int64(bytes)) {
		return false
	}
	q.owed += int64(bytes)
	return true
}

// drain empties the queue into use, whose error it returns. If a watch is behind, it needs the history that begins at from.
func (q *paidQueue) drain(use func([]watch.Response) error) (from int64, behind bool, err error) {
	var (
		responses []watch.Response
		taken     int64
	)
	q.feed.Do(func(*watch.Hub) {
		responses = q.stream.Take()
		from, behind = q.stream.Behind()
		taken, q.owed = q.owed, 0
	})
	if life := q.feed.Life(); life.Err() != nil {
		return 0, false, context.Cause(life)
	}
	if err = use(responses); taken > 0 {
		q.hold.Split(taken).Close()
	}
	return from, behind, err
}
