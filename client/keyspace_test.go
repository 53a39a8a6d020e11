package client

import (
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// A deletion of unknown outcome is not repeated, so its only try must get all of the caller's time.
func TestKeyspaceDeletionGetsTheCallersTime(t *testing.T) {
	for _, op := range []protocol.KeyspaceOp{protocol.KeyspaceDelete, protocol.KeyspaceForceDelete} {
		var granted atomic.Int64
		withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			if q.Kind != protocol.KindKeyspace {
				return success(n, 1, q)
			}
			granted.Store(int64(q.Timeout))
			return refusal(wire.CodeBadRequest)
		}, func(s *fakeCluster) {
			_, err := s.dial(1).changeKeyspace(s.ctxWithTimeout(4*attemptTimeout), protocol.Keyspace{Op: op, Name: "a"})
			if got := time.Duration(granted.Load()); got <= attemptTimeout {
				s.Errorf("operation %d gets %v (%v)", op, got, err)
			}
		})
	}
}
