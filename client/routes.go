package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// routes tells the client where to send a request. A key belongs to a shard, a shard to a group,
// and each group has a leader, which is a node with an address. The client fetches its routes from
// a node, at intervals and whenever they prove outdated. In between, replies correct single leaders
// (learnLeader).
//
// A routes is immutable, and is replaced as a whole.
type routes struct {
	// version tells which of two routes is the newer.
	version uint64
	shards  [wire.Shards]wire.GroupID
	leaders map[wire.GroupID]wire.NodeID
	addrs   map[wire.NodeID]string
	// allAddrs holds all addresses: first the endpoints, which the client was configured with, and
	// then those that nodes have reported.
	allAddrs []string
	// groups lists the groups that have shards, sorted by id.
	groups []wire.GroupID
}

// newRoutes builds the routes from t, a node's reply, and the client's configured endpoints.
func newRoutes(t *protocol.Routes, endpoints []string) *routes {
	r := &routes{
		version:  t.Version,
		shards:   t.Shards,
		allAddrs: slices.Clone(endpoints),
		leaders:  make(map[wire.GroupID]wire.NodeID, len(t.Leaders)),
		addrs:    make(map[wire.NodeID]string, len(t.Nodes)),
	}
	for _, l := range t.Leaders {
		r.leaders[l.Group] = l.Node
	}

	for _, n := range t.Nodes {
		r.addrs[n.Node] = n.Address
		if !slices.Contains(r.allAddrs, n.Address) && len(r.allAddrs) < maxPeers {
			r.allAddrs = append(r.allAddrs, n.Address)
		}
	}
	r.groups = slices.Compact(slices.Sorted(slices.Values(t.Shards[:])))
	return r
}

// groupOf returns the group of key.
func (c *Client) groupOf(key []byte) wire.GroupID {
	return c.routes.Load().shards[wire.ShardOf(key)]
}

// learnLeader records that leader is said to lead g. If leader is NoNode, the client forgets
// g's leader.
func (c *Client) learnLeader(g wire.GroupID, leader wire.NodeID) {
	for {
		old := c.routes.Load()
		if old.leaders[g] == leader {
			return
		}
		r := *old
		r.leaders = maps.Clone(old.leaders)
		r.leaders[g] = leader
		if c.routes.CompareAndSwap(old, &r) {
			return
		}
	}
}

// knowsAddr reports whether the routes hold the address of node n.
func (c *Client) knowsAddr(n wire.NodeID) bool { return c.routes.Load().addrs[n] != "" }

// peerOf returns the peer of node n, or nil if its address is not known. A peer is an address with
// the state of the client's connection to it.
//
// Until the registered addresses are confirmed, an endpoint at which n has answered comes first.
func (c *Client) peerOf(n wire.NodeID) *peer {
	if !c.addressesConfirmed.Load() {
		for _, endpoint := range c.endpoints {
			p := c.peer(endpoint)
			if cn := p.connected(); cn != nil && cn.node == n {
				return p
			}
		}
	}
	if addr := c.routes.Load().addrs[n]; addr != "" {
		return c.peer(addr)
	}
	return nil
}

// leaderPeer returns g's leader if it is known and connected, else nil. ensureDialing reports
// whether it is connected, and otherwise dials it in the background. Other nodes serve meanwhile,
// so no call waits for a node that may be dead.
func (c *Client) leaderPeer(g wire.GroupID) *peer {
	if p := c.peerOf(c.routes.Load().leaders[g]); c.ensureDialing(p) {
		return p
	}
	return nil
}

// anyPeer returns the peer that is most likely to answer, and rotates among equally good ones. Each
// peer has a rank, of which the lowest is best. Among the ranks are:
//   - rankConnected, the best;
//   - rankAvoided: connected, but a request to it has failed recently;
//   - rankIdle: not connected, and may be dialled;
//   - rankBackingOff, the worst: waiting after a failed dial.
//
// If the best rank is rankAvoided, anyPeer returns the peer that failed longest ago. It then also
// starts to dial one idle peer, but does not wait for it, because it may be dead.
func (c *Client) anyPeer() *peer {
	allAddrs := c.routes.Load().allAddrs
	start := c.cursor.Add(1)
	now := time.Now()
	var best, firstIdle *peer
	// Start with a rank that is worse than any. bestSince is when the best peer last failed, if its
	// rank is rankAvoided.
	bestRank, bestSince := rankBackingOff+1, now
	for i := range uint64(len(allAddrs)) {
		p := c.peer(allAddrs[(start+i)%uint64(len(allAddrs))])
		if p == nil {
			continue
		}
		rank, since := p.rank(now)
		if rank == rankConnected {
			return p
		}
		if rank == rankIdle && firstIdle == nil {
			firstIdle = p
		}
		failedLongerAgo := rank == bestRank && since.Before(bestSince)
		if rank < bestRank || failedLongerAgo {
			best, bestRank, bestSince = p, rank, since
		}
	}

	if bestRank == rankAvoided {
		c.ensureDialing(firstIdle)
	}
	return best
}

// peer returns the peer of an address, and creates it if needed. It returns nil if it cannot,
// because the client is closed or has maxPeers already.
func (c *Client) peer(addr string) *peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.mu.peers[addr]
	if p == nil && !c.mu.closed && len(c.mu.peers) < maxPeers {
		p = &peer{addr: addr}
		c.mu.peers[addr] = p
	}
	return p
}

// forgetPeers drops the unconnected peers whose addresses are not in the routes. Otherwise a
// long-lived client would reach maxPeers as nodes come and go.
func (c *Client) forgetPeers() {
	allAddrs := c.routes.Load().allAddrs
	c.mu.Lock()
	peers := maps.Clone(c.mu.peers)
	c.mu.Unlock()
	for addr, p := range peers {
		if slices.Contains(allAddrs, addr) || !p.evict() {
			continue
		}
		c.mu.Lock()
		delete(c.mu.peers, addr)
		c.mu.Unlock()
	}
}

// evict marks p as gone, so that it is never dialled again, unless it is connected or being
// dialled. It reports whether it did.
func (p *peer) evict() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.gone = p.live() == nil && p.mu.dialing == nil
	return p.mu.gone
}

// requestRefresh asks for fresh routes soon, without waiting.
func (c *Client) requestRefresh() { syncutil.Notify(c.refreshWanted) }

// refreshRoutesLoop refreshes the routes from time to time and when asked to.
func (c *Client) refreshRoutesLoop() {
	ticker := time.NewTicker(refreshInterval)
	defer ticker.Stop()
	var gap time.Duration
	for {
		idle := time.Now()
		select {
		case <-c.ctx.Done():
			return
		case <-ticker.C:
		case <-c.refreshWanted:
		}
		gap = nextGap(gap, time.Since(idle))
		// After a failure the old routes stay in use, and replies still correct their leaders.
		_ = c.refresh(attemptTimeout)
		c.forgetPeers()
		if syncutil.Sleep(c.ctx, gap) != nil {
			return
		}
	}
}

// nextGap returns how long to pause after a refresh. The pause doubles while refreshes are
// requested back to back. last is the previous pause, and idle is how long no refresh was requested
// after it.
func nextGap(last, idle time.Duration) time.Duration {
	if idle > last {
		return refreshGap
	}
	return min(max(2*last, refreshGap), maxRefreshGap)
}

// refresh asks one node for routes and installs them.
func (c *Client) refresh(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	// view sends one request of this kind, without a retry.
	r, err := c.view(ctx, c.anyPeer(), protocol.KindRoutes)
	if err == nil {
		c.setRoutes(newRoutes(r.Routes, c.endpoints))
	}
	return err
}

// setRoutes installs fresh, unless it is older than the present routes. That happens if it comes
// from a node that lags, and its addresses may then be out of date.
func (c *Client) setRoutes(fresh *routes) {
	for {
		old := c.routes.Load()
		if fresh.version < old.version || c.routes.CompareAndSwap(old, fresh) {
			return
		}
	}
}
