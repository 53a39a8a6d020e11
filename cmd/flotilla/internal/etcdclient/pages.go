package etcdclient

import (
	"context"
	"errors"
	"io"
	"iter"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/format/mvccwire"
)

// unstreamedPageKeys is the size of a page at a proxy that lacks RangeStream. A page of the largest
// values stays within the memory that a small node gives one keyspace.
const unstreamedPageKeys = 100

// Pages yields the pairs of a range in order, in pages of about 1 MiB. The timeout applies to each
// page, and the caller may take any time over one, or make other calls.
//
// The pages are no snapshot. After a compaction or the loss of a node, the read goes on behind the
// last key, at the newest revision.
func (k *Client) Pages(ctx context.Context, keys mvccwire.KeyRange) iter.Seq2[[]*mvccpb.KeyValue, error] {
	return func(yield func([]*mvccpb.KeyValue, error) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		r := pageReader{client: k, rest: keys, yield: yield}
		r.giveUp = time.AfterFunc(r.patience(), cancel)
		defer r.giveUp.Stop()
		err := k.atAnyNode(ctx, func(*Endpoint) error {
			return r.readRest(k.withHeaders(ctx), pb.NewKVClient(k.conn))
		})
		if err != nil {
			yield(nil, err)
		}
	}
}

// pageReader is one read of Pages.
type pageReader struct {
	client *Client
	yield  func([]*mvccpb.KeyValue, error) bool
	// rest has the keys that are still to be yielded, unless isDone is set.
	rest   mvccwire.KeyRange
	isDone bool
	pages  int
	// giveUp ends the read if no node sends a page.
	giveUp *time.Timer
}

// patience is how long the read goes on without a page. A node that falls silent uses up one
// timeout, and the others get the second.
func (r *pageReader) patience() time.Duration { return 2 * r.client.timeout }

// readRest reads from one node, until the read is done or that node fails.
func (r *pageReader) readRest(ctx context.Context, node pb.KVClient) error {
	canStream := len(r.rest.End) > 0 // a single key needs no stream
	for !r.isDone {
		before := r.pages
		read := r.readPage
		if canStream {
			read = r.readStream
		}
		switch err := read(ctx, node); {
		case canStream && status.Code(err) == codes.Unimplemented:
			canStream = false
		case err != nil && (IsTransient(err) || r.pages == before):
			return err
		}
		// A stream that has failed after some pages, as a compaction makes it, is followed by a
		// new one. If the cause lasts, that fails at once.
	}
	return nil
}

// readStream reads the rest with one call of RangeStream.
func (r *pageReader) readStream(ctx context.Context, node pb.KVClient) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	silence := time.AfterFunc(r.client.timeout, cancel)
	defer silence.Stop()

	stream, err := node.RangeStream(ctx, &pb.RangeRequest{Key: r.rest.Key, RangeEnd: r.rest.End})
	if err != nil {
		return err
	}
	for !r.isDone {
		chunk, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			r.isDone = true
		case err != nil && ctx.Err() != nil:
			return status.Error(codes.DeadlineExceeded, "the next page of keys has not arrived in time")
		case err != nil:
			return err
		default:
			silence.Stop()
			r.deliver(chunk.GetRangeResponse().GetKvs())
			silence.Reset(r.client.timeout)
		}
	}
	return nil
}

// readPage reads one page with Range.
func (r *pageReader) readPage(ctx context.Context, node pb.KVClient) error {
	ctx, cancel := context.WithTimeout(ctx, r.client.timeout)
	defer cancel()
	page, err := node.Range(ctx, &pb.RangeRequest{Key: r.rest.Key, RangeEnd: r.rest.End, Limit: unstreamedPageKeys})
	if err != nil {
		return err
	}
	r.deliver(page.Kvs)
	r.isDone = r.isDone || !page.More
	return nil
}

// deliver yields a page, unless it is empty.
func (r *pageReader) deliver(page []*mvccpb.KeyValue) {
	if len(page) == 0 {
		return
	}
	r.giveUp.Stop()
	r.client.failures = 0
	r.pages++
	r.rest = r.rest.After(page[len(page)-1].Key)
	r.isDone = !r.yield(page, nil)
	r.giveUp.Reset(r.patience())
}
