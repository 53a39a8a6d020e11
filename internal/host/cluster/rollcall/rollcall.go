// Package rollcall helps a node to find out whether it is still a member of its cluster
// (internal/host/recovery/DESIGN.md#recovering-group-0).
//
// A node may have been removed while it was stopped or its process was paused. So after such an
// absence it asks its peers. A Presence tells the node when it has to ask, and a Roll tracks which
// peers have answered. The package only holds that state; its caller sends the questions.
package rollcall

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/raft/wire"
)

// Roll is a list of nodes whose answers are awaited. The zero value awaits none. It is safe for
// concurrent use.
type Roll struct {
	mu      sync.Mutex
	awaited []wire.NodeID
	// complete is closed when the last awaited node answers.
	complete chan struct{}
}

// Begin starts to await answers from the nodes ids, in place of the previous list. Answers that
// came before the call do not count.
func (r *Roll) Begin(ids []wire.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.awaited = slices.Clone(ids)
	r.complete = make(chan struct{})
}

// Note records the answer of a node.
func (r *Roll) Note(id wire.NodeID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.Index(r.awaited, id); i >= 0 {
		r.awaited = slices.Delete(r.awaited, i, i+1)
		if len(r.awaited) == 0 {
			close(r.complete)
		}
	}
}

// Wait returns when all have answered, the timeout has passed or ctx has ended. It returns the
// nodes that have not answered.
func (r *Roll) Wait(ctx context.Context, timeout time.Duration) (silent []wire.NodeID) {
	if silent, complete := r.state(); len(silent) > 0 {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		select {
		case <-complete:
		case <-ctx.Done():
		}
	}
	silent, _ = r.state()
	return silent
}

func (r *Roll) state() (silent []wire.NodeID, complete <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.awaited), r.complete
}

// Presence tracks whether a process has run without a long pause since it last asked its peers
// whether it is still a member.
//
// It works like a lease. The process calls Confirm after it has asked, and from then on calls Renew
// regularly. If it fails to do so for the duration pause, the presence lapses, and only Confirm can
// restore it. Lapsed compares the deadline with the clock and depends on no timer, so whichever
// goroutine runs first after a pause sees the lapse. One goroutine renews a Presence; any may
// call Lapsed.
type Presence struct {
	origin time.Time
	pause  time.Duration
	// until is the time at which the presence lapses, in nanoseconds after origin.
	until atomic.Int64
}

// NewPresence returns a Presence that is initially lapsed. Once confirmed, it lapses again if the
// duration pause goes by without a renewal.
func NewPresence(pause time.Duration) *Presence {
	return &Presence{origin: time.Now(), pause: pause}
}

// Lapsed reports whether the peers must be asked.
func (p *Presence) Lapsed() bool { return int64(time.Since(p.origin)) >= p.until.Load() }

// Lapse ends the presence, as a pause does.
func (p *Presence) Lapse() { p.until.Store(0) }

// Confirm records that the peers were asked, and begins a new presence.
func (p *Presence) Confirm() { p.until.Store(int64(time.Since(p.origin) + p.pause)) }

// Renew extends the presence unless it has lapsed, and reports whether it did.
func (p *Presence) Renew() bool {
	now := time.Since(p.origin) // read once, so that a pause within this call counts too
	if int64(now) >= p.until.Load() {
		return false
	}
	p.until.Store(int64(now + p.pause))
	return true
}
