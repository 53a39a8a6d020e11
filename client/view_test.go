package client

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/raft/wire"
)

func TestStatusOfPrefersANodeWithALeader(t *testing.T) {
	for _, c := range []struct {
		endpoints []wire.NodeID
		want      wire.NodeID
	}{
		{[]wire.NodeID{1, 2}, 2},
		{[]wire.NodeID{2, 1}, 2},
		{[]wire.NodeID{1}, 1},
		{[]wire.NodeID{1, 3, 4, 5, 6, 7, 8}, 1},
	} {
		withFakeCluster(t, fmt.Sprint(c.endpoints), 2, cutOff(wire.CodeNoLeader), func(s *fakeCluster) {
			st, err := StatusOf(s.ctxWithTimeout(2*time.Second), s.config(c.endpoints...))
			if err != nil || st.Node != c.want {
				s.Errorf("node %d answered, want %d: %v", st.Node, c.want, err)
			}
		})
	}
}

// Nodes 1 and 3 have started without their directories, so group 0 has no leader.
func TestStatusOfPrefersTheHighestEpochWithoutALeader(t *testing.T) {
	answer := func(n wire.NodeID, _ *protocol.Request) *protocol.Reply {
		status := &protocol.Status{Node: n}
		if n == 2 {
			status.Epoch = 4
		}
		return &protocol.Reply{Kind: protocol.ReplyStatus, Status: status}
	}
	withFakeCluster(t, "", 3, answer, func(s *fakeCluster) {
		for _, endpoints := range [][]wire.NodeID{{1, 2, 3}, {3, 1, 2}, {2, 3, 1}} {
			st, err := StatusOf(s.ctxWithTimeout(2*time.Second), s.config(endpoints...))
			if err != nil || st.Node != 2 {
				s.Errorf("of %v, node %d answered: %v", endpoints, st.Node, err)
			}
		}
	})
}

// A scan goes on for longer than its PageTimeout, and ends at the first page that does not come.
func TestScanTimesEachPage(t *testing.T) {
	withFakeCluster(t, "", 1, func(n wire.NodeID, q *protocol.Request) *protocol.Reply {
		switch {
		case q.Kind != protocol.KindScan:
			return success(n, 1, q)
		case len(q.After) == 50:
			return nil
		}
		return &protocol.Reply{
			Kind:  protocol.ReplyPage,
			More:  true,
			Items: []kvwire.Item{{Key: make([]byte, len(q.After)+1), Revision: 1}},
		}
	}, func(s *fakeCluster) {
		var errs []error
		for _, err := range s.dial(1).Scan(s.Context(), nil, ScanOptions{PageTimeout: 30 * time.Millisecond}) {
			errs = append(errs, err)
		}
		if len(errs) != 51 || !errors.Is(errs[50], ErrUnavailable) {
			s.Error(errs)
		}
	})
}
