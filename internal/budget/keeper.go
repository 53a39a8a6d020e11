package budget

import (
	"context"
	"sync"
)

// Keeper keeps the holds of a reply to another node for as long as that reply is in memory. The code that builds the reply knows
// its keyspace, and the code that sends it knows when it is gone. They meet in the request's context.
type Keeper struct {
	mu     sync.Mutex
	holds  []*Hold
	closed bool
}

type keeperKey struct{}

// WithKeeper returns a context for a handler that may call Keep. The caller must close the keeper.
func WithKeeper(ctx context.Context) (context.Context, *Keeper) {
	k := new(Keeper)
	return context.WithValue(ctx, keeperKey{}, k), k
}

// Keep hands h, which may be nil, to the keeper of ctx. If there is none, or if it is closed, h is closed at once.
func Keep(ctx context.Context, h *Hold) {
	if h == nil {
		return
	}
	if k, _ := ctx.Value(keeperKey{}).(*Keeper); k != nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		if !k.closed {
			k.holds = append(k.holds, h)
			return
		}
	}
	h.Close()
}

// Close closes the holds that were handed over, and all later ones.
func (k *Keeper) Close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, h := range k.holds {
		h.Close()
	}
	k.holds, k.closed = nil, true
}
