package client

import (
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// cutOff has node 1 know no leader and answer work with code, or not at all for 0. Node 2 leads
// the others.
func cutOff(code wire.Code) script {
	return func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case n != 1:
			return success(n, 2, q)
		case q.Kind == protocol.KindRoutes || q.Kind == protocol.KindStatus:
			return success(n, wire.NoNode, q)
		case code == 0:
			return nil
		}
		return refusal(code)
	}
}

func TestCutOffEndpointIsPassedOver(t *testing.T) {
	for name, answer := range map[string]script{
		"refuses by an old view": cutOff(wire.CodeUnsafe),
		"never ready": func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			if n == 1 {
				return refusal(wire.CodeNoLeader)
			}
			return success(n, 2, q)
		},
	} {
		for _, order := range [][]wire.NodeID{{1, 2}, {2, 1}} {
			withFakeCluster(t, fmt.Sprint(name, order), 2, answer, func(s *fakeCluster) {
				if err := s.dial(order...).RemoveNode(s.ctxWithTimeout(time.Second), 3); err != nil {
					s.Error(err)
				}
			})
		}
	}
}

// A client whose only endpoint is cut off turns to the nodes it has learned of, although two of
// them are dead.
func TestOnlyEndpointIsCutOff(t *testing.T) {
	for name, code := range map[string]wire.Code{"refuses": wire.CodeNoLeader, "keeps waiting": 0} {
		withFakeCluster(t, name, 3, cutOff(code), func(s *fakeCluster) {
			if _, err := s.dial(1).Get(s.ctxWithTimeout(2*time.Second), []byte("k")); err != nil {
				s.Error(err)
			}
		})
	}
}

// A refusal during an election does not make a request wait for a dead node.
func TestDeadNodesAreNotWaitedFor(t *testing.T) {
	var tries atomic.Int64
	withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind == protocol.KindGet && tries.Add(1) < 4 {
			return refusal(wire.CodeNoLeader)
		}
		return success(n, 1, q)
	}, func(s *fakeCluster) {
		if _, err := s.dial(1).Get(s.ctxWithTimeout(200*time.Millisecond), []byte("k")); err != nil {
			s.Error(err)
		}
	})
}

// An export finds the leader from a node without a replica, whether or not that node gives a hint.
func TestExportFromANodeWithoutAReplica(t *testing.T) {
	for _, hint := range []wire.NodeID{wire.NoNode, 3} {
		withFakeCluster(t, hint.String(), 5, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			if q.Kind != protocol.KindExport || n == 5 {
				return success(n, 1, q)
			}
			r := refusal(wire.CodeNotLeader)
			r.Err.Leader = hint
			if n >= 3 {
				r.Err.Leader = 5
			}
			return r
		}, func(s *fakeCluster) {
			err := s.dial(1).Export(s.ctxWithTimeout(time.Second), 2, func(io.Reader) error { return nil })
			if err != nil {
				s.Error(err)
			}
		})
	}
}
