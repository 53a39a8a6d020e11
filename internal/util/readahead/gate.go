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
// Invariant: of the allowed.most slots, the Gate itself holds all but allowed.size. A slot stands
// for one unit of weight, such as a byte of an answer.
type Gate struct {
	slots *semaphore.Weighted

	mu       sync.Mutex
	allowed  Depth
	underWay int
}

// NewGate returns a Gate that admits a total weight of least at a time, and up to most on a
// path that carries them without a queue.
func NewGate(least, most int) *Gate {
	g := &Gate{
		slots:   semaphore.NewWeighted(int64(most)),
		allowed: NewDepth(least, most),
	}
	g.slots.TryAcquire(int64(most - least))
	return g
}

// Enter waits until a request of that weight may be sent, or ctx ends. The weight must not exceed
// the Gate's least size. Call leave once, when the request is answered.
func (g *Gate) Enter(ctx context.Context, weight int) (leave func(), _ error) {
	if g.slots.Acquire(ctx, int64(weight)) != nil {
		return nil, context.Cause(ctx)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.underWay += weight
	began := time.Now()
	return func() { g.leave(weight, time.Since(began), ctx.Err() == nil) }, nil
}

// leave frees a request's slots. The time of a request that was given up says nothing of the path.
func (g *Gate) leave(weight int, took time.Duration, answered bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	before := g.allowed.size
	if answered {
		g.allowed.Adjust(took, weight, g.underWay)
	}
	growth := g.allowed.size - before
	g.slots.Release(int64(weight + growth))

	g.underWay -= weight
	if g.underWay == 0 {
		// Measure anew, because the path may be another by the next request.
		g.allowed.quickest = slowAnswer
	}
}
