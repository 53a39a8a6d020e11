package readahead

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
)

// Gate bounds the requests that several callers have under way on one path, and admits them in
// the order of their arrival. It is safe for concurrent use.
//
// Invariant: of the allowed.most slots, the Gate itself holds all but allowed.size.
type Gate struct {
	slots *semaphore.Weighted

	mu       sync.Mutex
	allowed  depth
	underWay int
}

// NewGate returns a Gate that admits least requests at a time, and up to most on a path that
// carries them without a queue.
func NewGate(least, most int) *Gate {
	g := &Gate{
		slots:   semaphore.NewWeighted(int64(most)),
		allowed: newDepth(least, most),
	}
	g.slots.TryAcquire(int64(most - least))
	return g
}

// Enter waits until a request may be sent, or ctx ends. Call leave once, when it is answered.
func (g *Gate) Enter(ctx context.Context) (leave func(), _ error) {
	if g.slots.Acquire(ctx, 1) != nil {
		return nil, context.Cause(ctx)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.underWay++
	began := time.Now()
	return func() { g.leave(time.Since(began), ctx.Err() == nil) }, nil
}

// leave frees a request's slot. The time of a request that was given up says nothing of the path.
func (g *Gate) leave(took time.Duration, answered bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.allowed.size
	if answered {
		g.allowed.adjust(took, g.underWay)
	}
	growth := g.allowed.size - before
	g.slots.Release(int64(1 + growth))

	g.underWay--
	if g.underWay == 0 {
		// Measure anew, because the path may be another by the next request.
		g.allowed.quickest = slowAnswer
	}
}
