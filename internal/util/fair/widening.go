package fair

import (
	"context"
	"time"

	"flotilla/internal/util/readahead"
)

const (
	// maxWidening is how many times its usual size a WideningGate can become.
	maxWidening = 32
	// maxWaits is how many times its expected wait a request may take, and still count as one that
	// has mostly waited. At a node without a replica, a large answer takes three round trips.
	maxWaits = 4
)

// WideningGate is like a Gate, for requests that wait for other nodes and may also compute for
// long. Which of the two a request did is known only afterwards. So the gate widens while requests
// take about the network's time, and narrows to its usual size when they take longer.
type WideningGate struct {
	waitQueue
	usual int64

	// depth is the present size. confirmedAt is when it was made, or a request last left it wider
	// than usual. It lapses activeFor later, so that cheap requests of the past let in no burst of
	// costly ones, and a path that has become longer is measured anew. The queue's mutex guards
	// both.
	depth       readahead.Depth
	confirmedAt time.Time
}

// NewWideningGate returns a gate that usually admits so many requests at a time.
func NewWideningGate(usual int64) *WideningGate { return &WideningGate{usual: usual} }

// Acquire waits until a request may begin, or returns the error of ctx. After a successful Acquire,
// the caller must call Release.
func (g *WideningGate) Acquire(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return g.enter(ctx, g, 1)
}

// Release ends a request that was under way for the time took. wait is as in a Lane. Pass nil if
// the request says nothing of the network, because it has failed or has asked no other node.
func (g *WideningGate) Release(took time.Duration, wait func() time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if wait != nil && g.running >= g.usual {
		g.adjust(took, wait())
	}
	g.running--
	g.admit(g)
}

// adjust changes the size after one request. The caller holds the queue's mutex.
func (g *WideningGate) adjust(took, wait time.Duration) {
	if g.lapsed() {
		g.depth = readahead.NewDepth(int(g.usual), int(g.usual)*maxWidening)
		g.confirmedAt = time.Now()
	}
	isFar := wait >= waitPerWindow
	if isFar && took < maxWaits*wait {
		g.depth.Adjust(took, 1, int(g.running))
	} else {
		g.depth.Shrink(1)
	}
	if int64(g.depth.Size()) > g.usual {
		g.confirmedAt = time.Now()
	}
}

func (g *WideningGate) lapsed() bool { return time.Since(g.confirmedAt) > activeFor }

func (g *WideningGate) allows(weight int64) bool {
	return weight <= g.usual || (weight <= int64(g.depth.Size()) && !g.lapsed())
}
