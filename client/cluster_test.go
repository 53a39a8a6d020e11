package client

import (
	"errors"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

// startMember starts a node of a cluster that has been through so many restores. Its values name
// the cluster, and its scans never end.
func (s *fakeCluster) startMember(id wire.NodeID, cluster string, restores uint64) (stop func()) {
	return s.startAs(
		protocol.Welcome{Version: protocol.VersionMax, Node: id, ClusterID: cluster},
		func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
			r := success(n, 2, q)
			switch q.Kind {
			case protocol.KindRoutes:
				r.Routes.Version = restores*1_000_000 + uint64(id)
			case protocol.KindStatus:
				r.Status.ClusterID = cluster
			case protocol.KindGet:
				r.Value = []byte(cluster)
			case protocol.KindScan:
				r = &protocol.Reply{
					Kind:  protocol.ReplyPage,
					More:  true,
					Items: []kvwire.Item{{Key: []byte("k"), Value: []byte(cluster)}},
				}
			}
			return r
		},
	)
}

func (s *fakeCluster) wantCluster(c *Client, want string) {
	s.Helper()
	for range 5 {
		it, err := c.Get(s.ctxWithTimeout(20*time.Second), []byte("k"))
		if err != nil || string(it.Value) != want {
			s.Fatalf("read from %q, want %q: %v", it.Value, want, err)
		}
		time.Sleep(time.Second)
	}
}

func TestOneClusterAtATime(t *testing.T) {
	withFakeCluster(t, "a restore is followed once the old nodes are gone", 0, nil, func(s *fakeCluster) {
		stop := s.startMember(1, "old", 0)
		s.startMember(2, "restored", 1)
		c := s.dial(1)
		s.wantCluster(c, "old")
		for it, err := range c.Scan(s.ctxWithTimeout(time.Minute), nil, ScanOptions{}) {
			stop()
			if string(it.Value) != "old" && !errors.Is(err, ErrOtherCluster) {
				s.Fatalf("the scan went on in %q: %v", it.Value, err)
			}
		}
		s.wantCluster(c, "restored")
	})
	for name, restores := range map[string]uint64{"old": 0, "unrelated": 1} {
		withFakeCluster(t, "no move to the "+name+" cluster", 0, nil, func(s *fakeCluster) {
			stop := s.startMember(1, "own", 1)
			s.startMember(2, name, restores)
			c := s.dial(1)
			stop()
			it, err := c.Get(s.ctxWithTimeout(15*time.Second), []byte("k"))
			if !errors.Is(err, ErrOtherCluster) || !errors.Is(err, ErrUnavailable) {
				s.Fatalf("read from %q: %v", it.Value, err)
			}
		})
	}
}
