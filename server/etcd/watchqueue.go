package etcd

import (
	"context"

	"flotilla/internal/util/budget"
	"flotilla/mvcc/watch"
	"flotilla/server/keyspaces"
)

// meteredQueue is a watch.Stream whose queue counts in the memory budget.
//
// The stream has a client's watches, and queues their responses. The feed passes the keyspace's new
// events to all streams, and its lock (Feed.Do) guards them. Before the queue grows, the stream
// calls reserve. If the budget is exhausted, the watches fall behind: they queue no events, and
// later catch up from the history. Responses that drain has taken from the queue still count until
// they are passed on.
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

// reserve counts more bytes for the queue, and reports whether they were granted. If inUse is set,
// the bytes are allocated already, and are never refused.
func (q *meteredQueue) reserve(bytes int, inUse bool) (counted bool) {
	if inUse {
		q.reservation.Count(int64(bytes))
	} else if !q.reservation.TryTakeOptional(int64(bytes)) {
		return false
	}
	q.queueBytes += int64(bytes)
	return true
}

// drain empties the queue, passes the responses to use, and returns use's error. behind says that a
// watch has fallen behind, and needs the history that begins at the revision from.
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
	// If the feed has failed, the responses may hold only a part of a revision, and must not
	// be sent.
	if feedCtx := q.feed.Life(); feedCtx.Err() != nil {
		return 0, false, context.Cause(feedCtx)
	}

	err = use(responses)
	if taken > 0 {
		// Release the memory of the responses that were taken, but not that of newer ones.
		q.reservation.Split(taken).Close()
	}
	return from, behind, err
}
