package etcd

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/budget"
	"flotilla/server/internal/activity"
)

// These are the amounts that the node's memory budget counts for things whose size does not depend
// on a message. They cover goroutine stacks and the buffers of gRPC and TLS, rounded up.
const (
	connMemory    = 96 << 10
	requestMemory = 16 << 10
	streamMemory  = 48 << 10
	// minCountedBytes is the size from which memory is reserved for a message. A smaller message is
	// covered by the fixed cost of its call.
	minCountedBytes = 4 << 10
	// requestCopies is how many times a request is in memory: as it arrived, in one piece, and as a
	// command.
	requestCopies = 3
	// txnPartMemory is what a comparison or an operation of a transaction takes once it is parsed,
	// although its encoding can be as short as two bytes.
	txnPartMemory = 256
	// queuedMemory is what gRPC takes for a message that waits to be written, besides its bytes.
	queuedMemory = 256
	// maxUntrackedBytes is how many bytes of a stream's messages may wait in gRPC without a
	// reservation of their own (see call.send). streamMemory covers them.
	maxUntrackedBytes = 8 << 10
	// slowReaderTimeout is how long a client may take to read a large response before it must free
	// its memory for other keyspaces.
	slowReaderTimeout = 30 * time.Second
)

// fixedCost returns the bytes that a call of m reserves in the memory budget besides its messages,
// and the purpose under which they count. Each long-lived purpose may fill only a part of the
// budget, so that memory is left for requests. Watches, locks and elections count as Waiting, which
// has the lowest limit. Keep-alives and downloads count as Session.
func (m *method) fixedCost() (budget.Purpose, int64) {
	switch {
	case !m.isLongLived():
		return budget.Call, requestMemory
	case m.waitsForCommits() && m.name != pb.Lease_LeaseKeepAlive_FullMethodName:
		return budget.Waiting, streamMemory
	}
	return budget.Session, streamMemory
}

// admitFunc decides whether a message may be taken in. A transport calls it with the message's size
// before reading the message, and may call it again with size 0 before parsing it. memory is what
// that step will take.
type admitFunc = func(size int, memory int64) error

// awaitMemory takes memory for the client's current message from the keyspace's account. If the
// budget is exhausted, the request waits here for half of a request's timeout, and is then refused.
// A small message is covered by its call's fixed cost.
func (c *call) awaitMemory(memory int64) error {
	if memory < minCountedBytes*requestCopies || c.memory.TryTake(memory) == nil {
		return nil
	}
	// The stopwatch divides the call's time into phases, for diagnosis. Count this wait as the
	// phase Admission, and then go back to the previous phase.
	was := c.stopwatch.Enter(diagnose.Admission)
	defer c.stopwatch.Enter(was)
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.requestTimeout()/2)
	defer cancel()
	return c.memory.Take(ctx, memory)
}

// admitRequest is the admitFunc for a call in which the client sends only one message. It counts
// the message against the limits on the bytes of requests, which the connection and the keyspace
// each have. It then reserves the memory.
func (c *call) admitRequest(size int, memory int64) error {
	// The keyspace may take requests that exceed the limit of a connection. Such a request fills
	// that limit, so it is served if it is alone.
	size = min(size, c.conn.usage.requestBytes.limit-c.receivedBytes)
	if !c.requestBytes().take(size) {
		return c.tooMany(activity.Bytes)
	}
	c.receivedBytes += size
	return c.awaitMemory(memory)
}

// countParts returns the number of comparisons and operations in a TxnRequest, at any depth that is
// allowed.
func countParts(txn []byte, depth int) (n int64) {
	for f := (mvccwire.Fields{Rest: txn}); f.Next(); n++ {
		if f.Number == etcdfield.TxnRequestCompare || depth >= maxDepth {
			continue
		}
		for op := (mvccwire.Fields{Rest: f.Bytes}); op.Next(); {
			if op.Number == etcdfield.RequestOpRequestTxn {
				n += countParts(op.Bytes, depth+1)
			}
		}
	}
	return n
}

// withResponseMemory calls fetch, which builds a response or gets it from another node. The context
// of fetch carries a reservation, to which fetch adds the response's memory before allocating it.
// If the response is large, the call keeps that reservation in c.responseMemory until it sends the
// response, gets another, or ends.
func (c *call) withResponseMemory(ctx context.Context, fetch func(context.Context) ([]byte, error)) ([]byte, error) {
	reservation := c.keyspace.tenant.Memory.Reservation()
	defer func() { reservation.Close() }()
	// For diagnosis, count the time from here on as a wait for the group's quorum.
	c.stopwatch.AwaitQuorum(&c.keyspace.tenant.Meter.Applying)
	answer, err := fetch(budget.With(ctx, reservation))
	if len(answer) >= minCountedBytes {
		// Keep the new reservation. The deferred call closes that of the previous response instead.
		reservation = c.responseMemory.Swap(reservation)
	}
	return answer, err
}

// sendResponse sends a response. Until it is written, a large response counts in the memory budget,
// and in the two counters of the argument unread. They hold the bytes that clients have yet to
// read, one for this connection and one for the whole keyspace.
func (c *call) sendResponse(message encoded, unread gaugePair) error {
	size := message.size()
	reservation := c.responseMemory.Swap(nil)
	if size < minCountedBytes {
		reservation.Close()
		return c.transport.send(message, nil)
	}
	if reservation == nil {
		reservation = c.keyspace.tenant.Memory.Reservation()
	}
	// Make the reservation cover the whole response. The response to a write may not be covered
	// yet.
	reservation.Count(max(int64(size)-reservation.Size(), 0))
	// Count at most half of the connection's limit, so that one long download stops no other
	// response.
	counted := min(size, unread.conn.limit/2)
	unread.add(counted)
	return c.sendReserved(message, reservation, func() { unread.add(-counted) })
}

// send sends a message of a stream, and blocks while the client is behind. Only one goroutine may
// send at a time.
//
// gRPC queues 64 KiB of a stream, and one more message of any size, and that memory must be
// counted. Tracking every message until it is written would cost more than a small message does.
// But messages are written in order. So after every maxUntrackedBytes, send tracks one message,
// which holds the memory for itself and for those before it.
//
// If the budget has no memory for that, send waits until the message is written. Meanwhile the
// memory that its caller holds covers the message.
func (c *call) send(message encoded) error {
	c.untrackedBytes += message.size() + queuedMemory
	// c.window, which accounts for HTTP/2's buffers, is nil for a call over HTTP/1. The messages of
	// such a call are not queued, so they need no tracking.
	if c.untrackedBytes < maxUntrackedBytes || c.window == nil {
		return c.transport.send(message, nil)
	}
	reservation := c.keyspace.tenant.Memory.Reservation()
	bytes := c.untrackedBytes
	c.untrackedBytes = 0
	if reservation.TryTakeOptional(int64(bytes)) {
		return c.sendReserved(message, reservation, func() {})
	}
	return c.sendAndWait(message, reservation)
}

// sendAndWait is like sendReserved, but returns only when the message is written or lost.
func (c *call) sendAndWait(message encoded, reservation *budget.Reservation) error {
	released := make(chan struct{})
	if err := c.sendReserved(message, reservation, func() { close(released) }); err != nil {
		return err
	}
	select {
	case <-released:
		return nil
	case <-c.ctx.Done():
		return c.ctx.Err()
	}
}

// sendReserved sends a message whose memory is in reservation. When it is written or lost, it
// closes reservation and calls released.
func (c *call) sendReserved(message encoded, reservation *budget.Reservation, released func()) error {
	stop := func() {}
	if message.size() > budget.Small {
		stop = c.conn.disconnectIfStarving(c.keyspace.tenant.Memory, slowReaderTimeout)
	}
	return c.transport.send(message, sync.OnceFunc(func() {
		stop()
		reservation.Close()
		released()
	}))
}

// disconnectIfStarving guards against a client that does not read a large response, and so would
// keep its memory forever. Once timeout has passed without a call of stop, it closes the connection
// as soon as another keyspace, which holds less memory than this one, waits for memory. There is no
// other way to make gRPC drop a queued response.
func (c *conn) disconnectIfStarving(memory *budget.Account, timeout time.Duration) (stop func()) {
	ctx, stop := context.WithCancel(c.ctx)
	go func() {
		// Check first after timeout, and from then on at short intervals.
		for next := time.NewTimer(timeout); ctx.Err() == nil; next.Reset(timeout / 30) {
			select {
			case <-next.C:
				if memory.StarvesOthers() {
					c.disconnect()
				}
			case <-ctx.Done():
			}
		}
	}()
	return stop
}
