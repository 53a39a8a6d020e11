package keyspaces

import (
	"context"
	"time"

	"flotilla/internal/util/fair"
)

// reuseAnswerFor is how long a peerAnswer is remembered.
const reuseAnswerFor = 2 * time.Second

// peerAnswer caches what all nodes have said to a question, so that the checks of many keyspaces
// share one round of calls.
type peerAnswer[T any] struct {
	// gate is a lock whose wait can be canceled. It guards value, and asked, the time at which the
	// nodes were last asked.
	gate  *fair.Gate
	value T
	asked time.Time
}

func newPeerAnswer[T any]() peerAnswer[T] { return peerAnswer[T]{gate: fair.NewGate(1)} }

// get returns the cached value, and first renews it with ask if it is too old.
func (p *peerAnswer[T]) get(ctx context.Context, n *Node, ask func(context.Context) T) (zero T, _ error) {
	if err := p.gate.Acquire(ctx, 1); err != nil {
		return zero, err
	}
	defer p.gate.Release(1)
	if time.Since(p.asked) >= reuseAnswerFor {
		// Other callers share the result, so the calls must not end with this caller's context.
		ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
		defer cancel()
		p.value = ask(ctx)
		p.asked = time.Now()
	}
	return p.value, nil
}
