package client

import (
	"context"
	"fmt"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// A client meets more addresses than it can remember. It keeps those that are being dialled, and a
// call that chose an address before it was forgotten does not dial it.
func TestAddressesAreForgotten(t *testing.T) {
	c := &Client{shared: &shared{endpoints: []string{"endpoint:1"}}}
	c.mu.peers = make(map[string]*peer)
	busy := c.peer("busy:1")
	busy.mu.dialing = make(chan struct{})
	var last *peer
	for i := range 3 * maxPeers {
		addr := fmt.Sprintf("node-%d:1", i)
		c.routes.Store(newRoutes(
			&protocol.Routes{Nodes: []protocol.NodeAddress{{Node: wire.NodeID(i + 1), Address: addr}}},
			c.endpoints,
		))
		c.forgetPeers()
		if c.peer("endpoint:1") == nil || c.peer(addr) == nil {
			t.Fatalf("no peer for address %d beside %d", i, len(c.mu.peers))
		}
		last = c.peer(addr)
	}

	if c.peer("busy:1") != busy {
		t.Error("an address was forgotten while it was dialled")
	}
	c.routes.Store(newRoutes(&protocol.Routes{}, c.endpoints))
	c.forgetPeers()
	if err := c.startDial(last); err == nil || last.mu.dialing != nil {
		t.Errorf("a forgotten address is dialled: %v", err)
	}
}

// Routes from a node that has missed changes do not replace newer ones. Routes of the same version
// may name other leaders.
func TestOlderRoutesAreIgnored(t *testing.T) {
	c := &Client{shared: &shared{}}
	c.routes.Store(newRoutes(&protocol.Routes{}, nil))
	install := func(version uint64, leader wire.NodeID) wire.NodeID {
		c.setRoutes(newRoutes(
			&protocol.Routes{Version: version, Leaders: []protocol.GroupLeader{{Group: 1, Node: leader}}},
			nil,
		))
		return c.routes.Load().leaders[1]
	}
	for _, step := range []struct {
		version      uint64
		leader, want wire.NodeID
	}{{5, 1, 1}, {4, 2, 1}, {5, 3, 3}, {6, 4, 4}, {5, 5, 4}} {
		if got := install(step.version, step.leader); got != step.want {
			t.Errorf("version %d: leader %d, want %d", step.version, got, step.want)
		}
	}
}

// A hint to a node that joined after the last refresh causes another refresh. A hint to a known
// node is followed at once.
func TestHintToUnknownNode(t *testing.T) {
	c := &Client{shared: &shared{ctx: context.Background(), refreshWanted: make(chan struct{}, 1)}}
	c.routes.Store(newRoutes(&protocol.Routes{Nodes: []protocol.NodeAddress{{Node: 1, Address: "a:1"}}}, nil))
	for leader, want := range map[wire.NodeID]struct {
		leader wire.NodeID
		fresh  int
	}{1: {1, 0}, 9: {wire.NoNode, 1}} {
		p := newBackoff()
		testenv.NoError(t, c.awaitRetry(t.Context(), 3, &p, &wire.Error{
			Code:   wire.CodeNotLeader,
			Group:  3,
			Leader: leader,
		}))
		if got := c.routes.Load().leaders[3]; got != want.leader || len(c.refreshWanted) != want.fresh {
			t.Errorf("hint to %d: goes to %d, asks for routes %d times; want %+v",
				leader, got, len(c.refreshWanted), want)
		}
		c.learnLeader(3, wire.NoNode)
		for len(c.refreshWanted) > 0 {
			<-c.refreshWanted
		}
	}
}

// While refreshes are requested again and again, as by every request to a group without a leader,
// the time between them grows. After an idle period it is short again.
func TestRefreshesGrowRare(t *testing.T) {
	var gap time.Duration
	asked, at := 0, time.Duration(0)
	for ; at < 10*time.Second; asked++ {
		gap = nextGap(gap, 0)
		at += gap
	}
	if asked > 15 {
		t.Errorf("%d refreshes in ten seconds in which they were always wanted", asked)
	}
	if got := nextGap(gap, 2*time.Second); got != refreshGap {
		t.Errorf("after a quiet moment the pause is %v", got)
	}
	if got := nextGap(refreshGap, refreshGap*2); got != refreshGap {
		t.Errorf("wanted now and then, the pause is %v", got)
	}
}
