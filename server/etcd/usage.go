package etcd

import (
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"

	"flotilla/internal/pause"
)

// maxScans bounds one keyspace's reads of many keys at a time, because their size is not known in advance.
const maxScans = 32

// usage is what the clients of one keyspace hold at this node.
type usage struct {
	requests, streams, requestBytes gauge
	// unread are the bytes of answers that wait for their clients.
	unread gauge
	// watches is the weight of all watches. stalled are the bytes of watch streams that nobody reads.
	watches, stalled gauge
	// arriving bounds the requests that are being read. Each may turn out to have the largest size.
	arriving *semaphore.Weighted
	scans    *semaphore.Weighted
}

func newUsage(cfg *Config) usage {
	l := cfg.Limits
	return usage{
		watches: gauge{limit: l.KeyspaceWatches}, stalled: gauge{limit: l.KeyspaceBytes},
		requests: gauge{limit: l.KeyspaceRequests}, streams: gauge{limit: l.KeyspaceStreams},
		requestBytes: gauge{limit: l.KeyspaceBytes}, unread: gauge{limit: l.KeyspaceBytes},
		arriving: semaphore.NewWeighted(int64(max(l.KeyspaceBytes/cfg.messageBytes(), 8))), scans: semaphore.NewWeighted(maxScans),
	}
}

// gauge is an amount with a limit.
type gauge struct {
	amount atomic.Int64
	limit  int
}

func (g *gauge) add(n int) { g.amount.Add(int64(n)) }

func (g *gauge) exceeded() bool { return g.amount.Load() > int64(g.limit) }

// take adds n if that fits the limit.
func (g *gauge) take(n int) bool {
	if g.amount.Add(int64(n)) > int64(g.limit) {
		g.add(-n)
		return false
	}
	return true
}

// awaitReaders waits about a second for the keyspace's clients to read their answers, if too many bytes are unread.
func (c *call) awaitReaders() error {
	for delay := time.Millisecond; c.keyspace.unread.exceeded(); delay *= 2 {
		if delay > time.Second {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		if err := pause.For(c.ctx, delay); err != nil {
			return err
		}
	}
	return nil
}
