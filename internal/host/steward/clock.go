package steward

import (
	"context"
	"time"

	"flotilla/raft/wire"
)

// ReplacedTTL is how long a keyspace is kept after a restore has given its name to a new one.
const ReplacedTTL = 24 * time.Hour

// Clock is a node's time for what a wrong clock must not decide, such as the end of a keyspace that
// is old enough.
type Clock interface {
	// Now reads the wall clock.
	Now() time.Time
	// Date is Now, but tells the other nodes of the clock. Every deadline must come from here.
	Date(ctx context.Context) time.Time
	// Slowest returns the time by which something expires that is to be kept for period. It lags
	// behind Now if a clock was slower within that period. It may ask the other nodes.
	Slowest(ctx context.Context, period time.Duration) time.Time
	// OfPeers returns the wall clocks of the other nodes that answer. It may wait briefly.
	OfPeers(ctx context.Context) map[wire.NodeID]time.Time
}

// wallClock is the Clock of a steward whose Config has none. It trusts the wall clock.
type wallClock struct{}

func (wallClock) Now() time.Time                                    { return time.Now() }
func (wallClock) Date(context.Context) time.Time                    { return time.Now() }
func (wallClock) Slowest(context.Context, time.Duration) time.Time  { return time.Now() }
func (wallClock) OfPeers(context.Context) map[wire.NodeID]time.Time { return nil }

// Clock returns the node's Clock.
func (a *Admin) Clock() Clock { return a.s.clock() }

func (s *Steward) clock() Clock {
	if s.cfg.Clock == nil {
		return wallClock{}
	}
	return s.cfg.Clock
}

// replacedUntil returns the catalog.Group.Until of a keyspace that gets a temporary name now.
func (s *Steward) replacedUntil(ctx context.Context) int64 {
	return s.clock().Date(ctx).Add(ReplacedTTL).Unix()
}
