package etcd

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/replica/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
	"flotilla/server/keyspaces"
)

// This file has the transactions and watches on which locks and elections are built.

// lockQueueBytes bounds the events that are queued for one caller that waits for a lock, or that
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

// txnResult is the result of transact. found has the key-value pairs of all its ranges.
type txnResult struct {
	revision  int64
	succeeded bool
	found     []*mvccpb.KeyValue
}

// transact runs ops if the conditions hold, with the checks and limits of a client's transaction.
func (c *call) transact(conditions []*pb.Compare, ops ...*pb.RequestOp) (txnResult, error) {
	return c.transactTagged(nil, &pb.TxnRequest{Compare: conditions, Success: ops})
}

// transactTagged is transact for a whole TxnRequest. tag, unless it is nil, is the encoded
// mvccwire.ClaimMark that says which lock request the transaction belongs to.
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

// watchUntil passes the events of a watch to handle, until handle reports done or fails. r.Start
// must directly follow a revision that the caller has read. If the events are compacted, the watch
// is canceled and watchUntil returns nil too, so the caller must read the keys again.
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
	// Also wake the loop if the feed fails, which ends feed.Life.
	defer context.AfterFunc(feed.Life(), func() { syncutil.Notify(woken) })()

	// The stream is changed only inside feed.Do, which excludes the feed's own work.
	feed.Do(func(*watch.Hub) { queue.stream.Create(r, watch.Position{Revision: r.Start - 1}) })
	defer feed.Do(func(*watch.Hub) { queue.stream.Close() })
	handleAll := func(responses []watch.Response) (err error) {
		for _, response := range responses {
			done = response.Canceled
			if done {
				return nil
			}
			for e := range response.Events() {
				done, err = handle(e)
				if done || err != nil {
					return err
				}
			}
		}
		return nil
	}
	for c.ctx.Err() == nil {
		from, behind, err := queue.drain(handleAll)
		if done || err != nil {
			return err
		}
		if behind {
			// CatchUp fails after a panic, which guard.Aborted recognizes. Any other error means
			// that c.ctx has ended, and the loop then ends too.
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
