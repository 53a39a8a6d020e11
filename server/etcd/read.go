package etcd

import (
	"context"
	"errors"
	"time"

	"flotilla"
	"flotilla/internal/status/diagnose"
	"flotilla/internal/tenant/fair"
)

const (
	// maxScans bounds a keyspace's concurrent reads of many keys. It is half of the queries that
	// the machine runs at once, so the other half is left for reads of one key.
	maxScans = 16
	// scanTimeout is the extra time of a query that may read a whole keyspace.
	scanTimeout = 2 * time.Minute
)

// read runs a short query. extra is added to the timeout of a request. If stale is set, the read is
// serializable and may see an old state; otherwise it is linearizable.
func (c *call) read(query []byte, stale bool, extra time.Duration) ([]byte, error) {
	lane := &c.keyspace.tenant.Share.Reads
	if stale { // stale reads must not wait behind reads that need a leader
		lane = &c.keyspace.tenant.Share.StaleReads
	}
	return c.query(lane, query, stale, extra)
}

// query is like read, but runs in the given lane. A lane is a queue for one kind of a keyspace's
// work, which keeps that work within the keyspace's share of the processors. withoutCaller is the
// query before the caller's identity is added, by which the keyspace checks the rights.
//
// c.stopwatch attributes the call's time to phases, for the diagnosis of slow requests.
func (c *call) query(lane *fair.Lane, withoutCaller []byte, stale bool, extra time.Duration) ([]byte, error) {
	query := c.withCaller(withoutCaller)
	// A serializable read needs no leader, but the client has asked for an error at a node that
	// knows none.
	if stale && c.needsLeader {
		c.stopwatch.Enter(diagnose.Quorum)
		if err := c.server.checkLeader(c.ctx, c.keyspace); err != nil {
			return nil, err
		}
		c.stopwatch.Enter(diagnose.Admission)
	}

	answer, err := retry(c, c.server.cfg.requestTimeout()+extra, func(ctx context.Context) ([]byte, error) {
		if stale {
			return c.queryInLane(ctx, lane, query, c.readSerializable)
		}
		// If the keyspace follows a source, readBehindSource first waits until it has caught up.
		return c.readBehindSource(ctx, query, func(query []byte) ([]byte, error) {
			return c.queryInLane(ctx, lane, query, c.readLatest)
		})
	})
	// A stale replica may not know the caller's login yet. Read again linearizably before
	// refusing it.
	if stale && err == nil && c.loginIsUnknown(answer) {
		// A linearizable read must not wait in the lane of the stale ones, so let read choose
		// its lane.
		if lane == &c.keyspace.tenant.Share.StaleReads {
			return c.read(withoutCaller, false, extra)
		}
		return c.query(lane, withoutCaller, false, extra)
	}
	return answer, readError(err)
}

// queryInLane calls run once the lane has admitted the query.
func (c *call) queryInLane(
	ctx context.Context,
	lane *fair.Lane,
	query []byte,
	run func(context.Context, []byte) ([]byte, error),
) ([]byte, error) {
	weight := fair.Weight(len(query))
	if lane.Enter(ctx, weight) != nil {
		return nil, c.waitedTooLong()
	}
	defer lane.Leave(weight)
	return c.withResponseMemory(diagnose.WithStopwatch(ctx, &c.stopwatch), func(ctx context.Context) ([]byte, error) {
		return run(ctx, query)
	})
}

// scan is like read, for a query that may visit many keys. Such a query is also called a list.
//
// A call waits while too many bytes of earlier responses are unread by their clients. The responses
// to lists are counted separately (c.isScan), so the slow download of a large list delays only
// further lists.
func (c *call) scan(query []byte, stale bool) ([]byte, error) {
	c.isScan.Store(true)
	if err := c.awaitReaders(c.unreadLists()); err != nil {
		return nil, err
	}
	c.stopwatch.Enter(diagnose.Admission)
	if err := c.keyspace.scans.Acquire(c.ctx, 1); err != nil {
		return nil, err
	}
	defer c.keyspace.scans.Release(1)
	return c.query(&c.keyspace.tenant.Share.Lists, query, stale, scanTimeout)
}

// readLatest is a linearizable read. A node is "stranded" if it is stuck in an old epoch
// (stranded.go). Its replica can still answer if it has missed no write, so it gets a short try. If
// that fails, the caller is told why the node is stranded.
func (c *call) readLatest(ctx context.Context, query []byte) ([]byte, error) {
	if c.stranded() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.server.cfg.ElectionTimeout/4)
		defer cancel()
	}
	answer, err := c.keyspace.group.Query(ctx, query)
	if e, ok := errors.AsType[*flotilla.Error](err); ok && e.Retryable() && c.stranded() {
		return nil, c.whyStranded()
	}
	return answer, err
}
