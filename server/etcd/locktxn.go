package etcd

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/watch"
	"flotilla/server/keyspaces"
)

// This file has the transactions and watches on which etcd's locks and elections are built. The
// node makes them itself, on behalf of the client's call c, and they are subject to the same rights
// and limits as the client's own requests.

// lockQueueBytes is the size of the queue of events for one caller that waits for a lock, or that
// observes an election.
const lockQueueBytes = 16 << 10

func putOp(key, value []byte, lease int64) *pb.RequestOp {
	return &pb.RequestOp{
		Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key, Value: value, Lease: lease}},
	}
}

func deleteOp(key []byte) *pb.RequestOp {
	return &pb.RequestOp{
		Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}},
	}
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

// txnResult is the result of a transaction. succeeded says that its conditions held. found has the
// key-value pairs that all its reads have returned.
type txnResult struct {
	revision  int64
	succeeded bool
	found     []*mvccpb.KeyValue
}

// transact runs ops if the conditions hold, with the checks and limits of a client's transaction.
func (c *call) transact(conditions []*pb.Compare, ops ...*pb.RequestOp) (txnResult, error) {
	return c.transactTagged(nil, &pb.TxnRequest{Compare: conditions, Success: ops})
}

// transactTagged is like transact, but takes a whole TxnRequest. tag, unless it is nil, is an
// encoded mvccwire.ClaimMark, which says to which lock request the transaction belongs. It is put
// in front of the encoded request.
func (c *call) transactTagged(tag []byte, t *pb.TxnRequest) (txnResult, error) {
	request, err := proto.MarshalOptions{}.MarshalAppend(slices.Clip(tag), t)
	if err != nil {
		return txnResult{}, err
	}
	response, err := c.serveOp(mvccwire.OpTxn, request)
	if err != nil {
		return txnResult{}, err
	}
	var r pb.TxnResponse
	err = decode(slices.Concat(response...), &r)
	out := txnResult{revision: r.Header.GetRevision(), succeeded: r.Succeeded}
	for _, op := range r.Responses {
		out.found = append(out.found, op.GetResponseRange().GetKvs()...)
	}
	return out, err
}

// watchUntil passes the events of the watch r to handle, until handle reports done or fails.
// r.Start must directly follow a revision that the caller has read. watchUntil also returns nil if
// a compaction has removed events that the watch needs. So the caller must read the keys again
// afterwards.
//
// The keyspace's feed hands each new event to the watch's stream, which queues it and signals
// woken. The loop below empties that queue. A watch that starts in the past, or whose queue has
// overflowed, is "behind". It then gets its events from the history, through feed.CatchUp.
func (c *call) watchUntil(r watch.Request, handle func(watch.Event) (done bool, err error)) error {
	feed, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (*keyspaces.Feed, error) {
		return c.server.node.Feed(ctx, c.keyspace.id)
	})
	if err != nil {
		return err
	}
	defer feed.Release()

	woken, done := make(chan struct{}, 1), false
	queue := c.openQueue(feed, lockQueueBytes, func() { syncutil.Notify(woken) })
	defer queue.reservation.Close()
	// Also wake the loop if the feed fails, which ends the context feed.Life.
	defer context.AfterFunc(feed.Life(), func() { syncutil.Notify(woken) })()

	// The stream may be changed only inside feed.Do, which keeps the feed from using it meanwhile.
	feed.Do(func(*watch.Hub) { queue.stream.Create(r, watch.Position{Revision: r.Start - 1}) })
	defer feed.Do(func(*watch.Hub) { queue.stream.Close() })
	handleAll := func(responses []watch.Response) (err error) {
		done, err = handleEvents(responses, handle)
		return err
	}
	for c.ctx.Err() == nil {
		from, behind, err := queue.drain(handleAll)
		if done || err != nil {
			return err
		}
		if behind {
			// CatchUp fails in two cases. After a panic, which guard.Aborted recognizes, return the
			// error. Any other error means that c.ctx has ended, and the loop then ends too.
			if err := feed.CatchUp(c.ctx, queue.stream, from); guard.Aborted(err) {
				return err
			}
			continue
		}
		select {
		case <-woken:
		case <-c.ctx.Done():
		}
	}
	return context.Cause(c.ctx)
}

// handleEvents passes the events in responses to handle, until handle reports done or fails. It
// also reports done if a response says that the watch is canceled.
func handleEvents(responses []watch.Response, handle func(watch.Event) (bool, error)) (done bool, _ error) {
	for _, response := range responses {
		if response.Canceled {
			return true, nil
		}
		for e := range response.Events() {
			if done, err := handle(e); done || err != nil {
				return done, err
			}
		}
	}
	return false, nil
}
