package client

import (
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla/raft/wire"
)

// errMoved ends a call that a node has not answered, when another node has become the leader of the
// call's group.
var errMoved = errors.New("no answer, and another node is now the leader")

// redirectSlowCalls runs as a goroutine, and moves unanswered calls to their group's new leader.
//
// QUIC takes seconds to notice a dead or unreachable leader, and the group may have elected another
// one long before. So redirectSlowCalls does this at each tick:
//  1. It looks for calls that are slow, which means that they have waited for slowAfter.
//  2. If there are any, it fetches the routes, which name each group's leader, from another node
//     (refresh).
//  3. It ends each slow call whose group has a new leader with errMoved. The caller then retries at
//     the new leader.
//
// A write keeps its session and sequence number in the retry, so it is not applied twice. Calls to
// a node that is slow but still leads are left alone.
func (c *Client) redirectSlowCalls() {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	var (
		next  time.Time
		delay time.Duration
	)
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-ticker.C:
		}

		now := time.Now()
		conns := c.slowConns(now)
		if len(conns) == 0 {
			delay = 0
			continue
		}
		// While calls stay slow, refresh the routes at growing intervals.
		if now.Before(next) {
			continue
		}

		delay = min(max(2*delay, watchInterval), maxBackoff)
		next = now.Add(delay)
		if c.refresh(slowAfter) != nil {
			continue
		}
		for _, cn := range conns {
			c.moveCalls(cn)
		}
	}
}

// slowConns returns the connections that have slow calls. It also tells the client to avoid those
// peers for a while, so that it asks other nodes first. It ends a connection that has stalled.
func (c *Client) slowConns(now time.Time) []*conn {
	c.mu.Lock()
	peers := slices.Collect(maps.Values(c.mu.peers))
	c.mu.Unlock()
	var slow []*conn
	for _, p := range peers {
		cn := p.connected()
		switch {
		case cn == nil:
		case cn.isStalled(now):
			cn.fail(errStalled)
		case cn.slow(now):
			p.avoid() // so that the routes come from another node
			slow = append(slow, cn)
		}
	}
	return slow
}

// moveCalls ends the slow calls on cn with errMoved if another node, to which the client is
// connected, leads their group. If cn is silent (see conn.slow), it treats all calls on cn as slow,
// even recent ones.
func (c *Client) moveCalls(cn *conn) {
	slowIfBefore := time.Now().Add(-slowAfter)
	// leaderPeer takes further locks while cn.mu is held. That cannot deadlock, because no holder
	// of those locks ever locks a conn.
	cn.mu.Lock()
	defer cn.mu.Unlock()
	for id, pending := range cn.mu.calls {
		slow := cn.silent.Load() || pending.since.Before(slowIfBefore)
		if !slow || pending.group == wire.MetadataGroup { // any node can answer for group 0
			continue
		}
		if p := c.leaderPeer(pending.group); p != nil && p.addr != cn.addr {
			delete(cn.mu.calls, id)
			pending.err = errMoved
			pending.done <- struct{}{} // never blocks
		}
	}
}

// slow reports whether any call on c has waited for slowAfter. It also updates c.silent. A
// connection is silent if it has had slow calls, and no reply to any call, for another slowAfter.
func (c *conn) slow(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	slow := false
	for _, pending := range c.mu.calls {
		slow = slow || now.Sub(pending.since) >= slowAfter
	}
	// mu.replies counts all replies, and mu.repliesAtCheck is its value at the last check. The
	// quiet period begins again if a reply has arrived since then, or if no call is slow.
	if c.mu.replies != c.mu.repliesAtCheck || !slow {
		c.mu.repliesAtCheck, c.mu.quietSince = c.mu.replies, now
	}
	c.silent.Store(slow && now.Sub(c.mu.quietSince) >= slowAfter)
	return slow
}
