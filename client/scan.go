package client

import (
	"bytes"
	"context"
	"iter"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
)

// ScanOptions narrow a scan. The zero value reads all keys, and each page with a linearizable read.
type ScanOptions struct {
	// Limit ends the scan after so many items; 0 is no limit.
	Limit int
	// After starts the scan behind this key.
	After []byte
	// Consistency applies to each page. With protocol.Stale, any node answers from its own state.
	Consistency protocol.Consistency
	// PageTimeout bounds the wait for each page; 0 is no bound. Unlike a deadline of the context,
	// it lets a scan of any length finish.
	PageTimeout time.Duration
}

// maxParallelFetches is the highest number of groups that are asked for their first page at the
// same time.
const maxParallelFetches = 16

// Scan yields the keys that start with prefix, in order over all groups. It fetches page by page.
// Each page is consistent in itself, but the whole is not a snapshot. An error, always an *Error,
// ends the scan.
func (c *Client) Scan(ctx context.Context, prefix []byte, o ScanOptions) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		cursors, err := c.cursors(ctx, prefix, o)
		if err != nil {
			yield(Item{}, noEffectError("scan", prefix, err))
			return
		}

		for n := 0; o.Limit <= 0 || n < o.Limit; n++ {
			smallest := minCursor(cursors)
			if smallest == nil {
				return
			}
			it := smallest.items[0]
			if !yield(Item{Key: it.Key, Value: it.Value, Revision: it.Revision, Group: smallest.request.Group}, nil) {
				return
			}
			if err := smallest.advance(ctx); err != nil {
				yield(Item{}, noEffectError("scan", prefix, err))
				return
			}
		}
	}
}

// cursor walks through the keys of one group. The keys with a prefix are spread over all groups, so
// Scan has a cursor for each, and merges them by always taking the smallest next key.
type cursor struct {
	client  *Client
	cluster string // the id of the cluster in which the scan began
	request protocol.Request
	items   []kvwire.Item // the rest of the present page
	more    bool          // another page may follow
	timeout time.Duration
}

// cursors returns a cursor for each group that holds keys, with its first page already fetched.
func (c *Client) cursors(ctx context.Context, prefix []byte, o ScanOptions) ([]*cursor, error) {
	cluster, groups := c.clusterID(), c.routes.Load().groups
	cursors := make([]*cursor, len(groups))
	// The first error cancels the other fetches, so that they do not each wait for a timeout.
	asking, ctx := errgroup.WithContext(ctx)
	asking.SetLimit(maxParallelFetches)
	for i, g := range groups {
		cursors[i] = &cursor{
			client:  c,
			cluster: cluster,
			timeout: o.PageTimeout,
			request: protocol.Request{
				Kind:        protocol.KindScan,
				Group:       g,
				Consistency: o.Consistency,
				Key:         prefix,
				After:       o.After,
				Limit:       min(max(o.Limit, 0), kvwire.MaxPageItems),
			},
		}
		asking.Go(func() error { return cursors[i].fetch(ctx) })
	}
	return cursors, asking.Wait()
}

// fetch gets the page after request.After.
func (cur *cursor) fetch(ctx context.Context) error {
	if cur.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, cur.timeout, protocol.NoAnswer(cur.timeout))
		defer cancel()
	}

	r, err := cur.client.read(ctx, nil, &cur.request)
	if err != nil {
		return err
	}
	// The client may have moved to another cluster since the scan began. Do not mix their pages.
	if err := cur.client.checkSameCluster(cur.cluster); err != nil {
		return err
	}
	// The reply must be a page. A page that announces more must have an item, because the next
	// request continues after its last key.
	if r.Kind != protocol.ReplyPage || (r.More && len(r.Items) == 0) {
		return errUnexpected
	}
	cur.items, cur.more = r.Items, r.More
	return nil
}

// advance moves to the next item, fetching the next page at the end of one.
func (cur *cursor) advance(ctx context.Context) error {
	cur.request.After = cur.items[0].Key
	cur.items = cur.items[1:]
	if len(cur.items) > 0 || !cur.more {
		return nil
	}
	return cur.fetch(ctx)
}

// minCursor returns the cursor whose next key is the smallest, or nil if all cursors are exhausted.
func minCursor(cursors []*cursor) *cursor {
	var smallest *cursor
	for _, cur := range cursors {
		if len(cur.items) > 0 && (smallest == nil || bytes.Compare(cur.items[0].Key, smallest.items[0].Key) < 0) {
			smallest = cur
		}
	}
	return smallest
}
