package peerrpc

import (
	"time"

	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// reconnectWait is how long a node waits for a leader whose quorum is out of reach. That allows for
// a connection that is being made again.
const reconnectWait = time.Second

// LeaderWait returns how long to retry a call that needs a leader of m, at a node that reaches the
// nodes in reached. That is usual, unless no election among those nodes can succeed.
func LeaderWait(m *wire.Membership, reached []wire.NodeID, usual time.Duration) time.Duration {
	if voters.OutOfReach(m, reached) {
		return min(usual, reconnectWait)
	}
	return usual
}
