package client

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// unregistered is an address that the routes of the fake cluster do not list.
var unregistered = addressOf(9)

// A node on a copy of node 1's disk reports the addresses of the original cluster. No request that
// is meant for the copy may get there, even if the copy has no leader or stops answering.
func TestAClientOfACopyNeverReachesTheOriginal(t *testing.T) {
	for name, originalRuns := range map[string]bool{"its original runs": true, "its original is down": false} {
		var strayed atomic.Int32
		atOriginal := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
			strayed.Add(1)
			return success(node, 2, q)
		}
		atCopy := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
			if q.Kind == protocol.KindRoutes {
				return success(node, wire.NoNode, q)
			}
			return nil
		}

		withFakeCluster(t, name, 0, nil, func(s *fakeCluster) {
			s.startAs(protocol.Welcome{Version: protocol.VersionMax, Node: 2, Run: 20}, atOriginal)
			if originalRuns {
				s.startAs(protocol.Welcome{Version: protocol.VersionMax, Node: 1, Run: 10}, atOriginal)
			}
			stop := s.startAt(unregistered, protocol.Welcome{Version: protocol.VersionMax, Node: 1, Run: 11}, atCopy)
			c := s.dial(9)
			for range 2 {
				if _, err := c.Get(s.ctxWithTimeout(time.Minute), []byte("key")); err == nil {
					s.Error("a read succeeded, although the copy has answered none")
				}
				stop()
			}
			if n := strayed.Load(); n > 0 {
				s.Errorf("%d requests reached the original", n)
			}
		})
	}
}

// The copy has moved node 1 to its endpoint, and still lists the original's address of node 2.
func TestAClientOfAMovedCopyNeverReachesTheOriginal(t *testing.T) {
	var strayed atomic.Int32
	atOriginal := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind != protocol.KindRoutes {
			strayed.Add(1)
		}
		return success(node, 2, q)
	}
	atCopy := func(node wire.NodeID, q *protocol.Request) *protocol.Reply {
		if q.Kind != protocol.KindRoutes {
			return nil
		}
		reply := success(node, wire.NoNode, q)
		reply.Routes.Nodes[0].Address = unregistered
		return reply
	}
	withFakeCluster(t, "moved", 0, nil, func(s *fakeCluster) {
		s.startAs(protocol.Welcome{Version: protocol.VersionMax, Node: 2, Run: 20}, atOriginal)
		s.startAt(unregistered, protocol.Welcome{Version: protocol.VersionMax, Node: 1, Run: 11}, atCopy)
		if _, err := s.dial(9).Get(s.ctxWithTimeout(time.Minute), []byte("key")); err == nil || strayed.Load() > 0 {
			s.Errorf("the read returns %v, and %d requests reached the original", err, strayed.Load())
		}
	})
}

// The copy's original is registered under a host name. An export must come from the copy, and must
// not record the copy's address under that name.
func TestAnExportDoesNotConfirmACopy(t *testing.T) {
	atCopy := func(node wire.NodeID, q *protocol.Request) *protocol.Reply { return success(node, node, q) }
	withFakeCluster(t, "copy", 0, nil, func(s *fakeCluster) {
		s.startAt(unregistered, protocol.Welcome{Version: protocol.VersionMax, Node: 1, Run: 11}, atCopy)
		c := s.dial(9)
		// Let Dial's confirmation begin first, because fake time allows no lookup of a name.
		synctest.Wait()
		byName := &protocol.Routes{Nodes: []protocol.NodeAddress{{Node: 1, Address: "original.example:7400"}}}
		c.routes.Store(newRoutes(byName, c.endpoints))

		bc, err := c.connectDedicated(s.Context(), c.peerOf(1))
		if err != nil {
			s.Fatal(err)
		}
		bc.close()
		if names := c.dnsCache.Names(); len(names) > 0 {
			s.Errorf("the client has addresses for the names %v", names)
		}
	})
}

// The only endpoint is an alias of node 1, such as a load balancer.
func TestAClientOfAnAliasReachesTheOtherNodes(t *testing.T) {
	answer := func(node wire.NodeID, q *protocol.Request) *protocol.Reply { return success(node, 1, q) }
	withFakeCluster(t, "alias", 0, nil, func(s *fakeCluster) {
		first := protocol.Welcome{Version: protocol.VersionMax, Node: 1, Run: 10}
		stopAlias, stopFirst := s.startAt(unregistered, first, answer), s.startAs(first, answer)
		s.startAs(protocol.Welcome{Version: protocol.VersionMax, Node: 2, Run: 20}, answer)
		c := s.dial(9)
		synctest.Sleep(time.Second)

		stopAlias()
		stopFirst()
		if _, err := c.Get(s.ctxWithTimeout(time.Minute), []byte("key")); err != nil {
			s.Errorf("node 2 was not reached: %v", err)
		}
	})
}
