package server

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// replace starts two nodes, moves all groups to them, and waits until settled returns. It then
// stops the old nodes except the first, which does not learn of the move and keeps answering. Old
// nodes refuse with hints, or do not know the groups.
func (c *fakeCluster) replace(t *testing.T, round int, settled func()) {
	t.Helper()
	old := slices.Clone(c.nodes[1:])
	first := wire.NodeID(100 + 2*round)
	c.start(t, first, "", defaultLimits())
	c.start(t, first+1, "", defaultLimits())
	c.mu.Lock()
	for g := range c.mu.leaders {
		c.mu.leaders[g] = first + wire.NodeID(g%2)
	}

	for _, n := range old {
		c.mu.empty[n.id] = round%2 == 0
	}
	c.mu.empty[c.nodes[0].id] = round%2 == 0
	c.mu.version++
	c.mu.Unlock()
	settled()
	c.mu.Lock()
	c.mu.nodes = slices.DeleteFunc(c.mu.nodes, func(a protocol.NodeAddress) bool {
		return slices.ContainsFunc(old, func(n *fakeNode) bool { return n.id == a.Node })
	})
	c.mu.version++
	c.mu.Unlock()
	for _, n := range old {
		n.stop()
	}
	c.nodes = slices.DeleteFunc(c.nodes, func(n *fakeNode) bool { return slices.Contains(old, n) })
}

// putAndGet writes a key that nobody else writes, and reads it.
func putAndGet(t *testing.T, cl *client.Client, key []byte) {
	put, err := cl.Put(t.Context(), key, nil)
	if err != nil {
		t.Errorf("put: %v", err)
	}
	got, err := cl.Get(t.Context(), key)
	if err != nil || got.Revision != put.Revision {
		t.Errorf("get: revision %d, %v; want %d", got.Revision, err, put.Revision)
	}
}

// TestRoutesVersion: a change of shards and a change of nodes both make newer routes.
func TestRoutesVersion(t *testing.T) {
	var v catalog.View
	last := routesVersion(&v)
	for name, change := range map[string]func(){
		"nodes": func() { v.Topology.Version++ }, "shards": func() { v.Routing.Version++ },
	} {
		change()
		if now := routesVersion(&v); now <= last {
			t.Errorf("%s: version %d after %d", name, now, last)
		}
		last = routesVersion(&v)
	}
}
