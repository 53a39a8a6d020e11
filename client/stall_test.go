package client

import (
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestConnectionIsJudgedByItsProgress(t *testing.T) {
	answer := func(node wire.NodeID, q *protocol.Request) *protocol.Reply { return success(node, 1, q) }
	get := func(c *Client, s *fakeCluster, keyBytes int, within time.Duration) error {
		_, err := c.Get(s.ctxWithTimeout(within), make([]byte, keyBytes))
		return err
	}

	withFakeCluster(t, "only small packets pass", 1, answer, func(s *fakeCluster) {
		c := s.dial(1)
		first := c.peer(addressOf(1)).connected()
		s.net.DropAbove(500)
		for began := time.Now(); !first.failed.Load(); {
			if err := get(c, s, 1000, time.Second); err == nil || time.Since(began) > 2*stallTimeout {
				s.Fatalf("the connection is kept, and a get returns %v", err)
			}
		}
	})

	withFakeCluster(t, "a thin path", 1, answer, func(s *fakeCluster) {
		c := s.dial(1)
		cn := c.peer(addressOf(1)).connected()
		s.net.Limit("127.0.1.1:1", 40_000)
		q := &protocol.Request{Kind: protocol.KindPut, Group: 1, Session: 1, Sequence: 1, Timeout: attemptTimeout}
		q.Key, q.Value = []byte("k"), make([]byte, 1e6)
		if _, _, err := cn.call(s.ctxWithTimeout(time.Minute), 1, q); err != nil {
			s.Error(err)
		}
	})
}
