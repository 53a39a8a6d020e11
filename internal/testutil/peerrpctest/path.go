package peerrpctest

import (
	"context"
	"sync"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Path is a network between two nodes, for tests on simulated time. Replies queue for a bottleneck
// of Rate bytes per second.
type Path struct {
	RoundTrip time.Duration
	Rate      int

	// Bytes is the size of all replies, and LongestWait the most time that one has queued. Read
	// them when no call is under way.
	Bytes       int
	LongestWait time.Duration

	mu   sync.Mutex
	free time.Time // when the queue will be empty
}

// Connect returns node 1, and node 2, which it can call over p.
func (p *Path) Connect() (caller, server *peerrpc.Exchange) {
	server = peerrpc.New(2, nil)
	forward := func(ctx context.Context, _ wire.NodeID, request []byte) ([]byte, error) {
		if err := syncutil.Sleep(ctx, p.RoundTrip/2); err != nil {
			return nil, err
		}
		reply, err := server.Serve(ctx, 1, request)
		if err := syncutil.Sleep(ctx, p.enqueue(len(reply))+p.RoundTrip/2); err != nil {
			return nil, err
		}
		return reply, err
	}
	return peerrpc.New(1, forward), server
}

// enqueue returns how long a reply takes to pass the bottleneck.
func (p *Path) enqueue(bytes int) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	wait := max(time.Until(p.free), 0)
	total := wait + time.Duration(bytes)*time.Second/time.Duration(p.Rate)
	p.free = time.Now().Add(total)
	p.Bytes += bytes
	p.LongestWait = max(p.LongestWait, wait)
	return total
}
