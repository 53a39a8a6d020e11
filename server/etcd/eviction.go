package etcd

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"flotilla/server/internal/activity"
)

// This file chooses and closes the connections that make room for a claim (crowding.go).
//
// An anonymous connection is simply cut (evictAnonymous), but a keyspace's may carry writes. So its
// client is moved as for a certificate (move.go), which takes idleTime. The client may then connect
// again, at this node if its keyspace's share allows it.
//
// Evictions come to an end, because room goes only from a keyspace to a far smaller one, and only
// if that satisfies the claim. The exception is a connection that holds most of what its keyspace
// has. Without it, that keyspace is the smaller one, and could evict in turn. So a keyspace that
// has lost a connection lately may take no such connection itself.

const (
	// A keyspace loses connections only while it holds more than crowdingFactor times what the
	// claim's holder would have, and what is usual at the node.
	crowdingFactor = 4
	// censusTTL is how long a census serves, so that a flood of refusals costs little.
	censusTTL = 300 * time.Millisecond
	// maxLeavingTime is how long the room of an evicted connection is expected. After that, some
	// call must be holding it open.
	maxLeavingTime = 2 * idleTime
	// lossMemory is how long a keyspace counts as having lost a connection lately.
	lossMemory = time.Hour
	// leaseProtection is how long a connection is spared after it has renewed a lease, unless the
	// TTL is longer. Its client might find no other in time, and would lose its keys and locks.
	leaseProtection = 10 * time.Minute
	// A connection whose streams and watches take hoardMemory is evicted even if it is in use,
	// since a program can leak those on the connection with which it works.
	hoardMemory = 2 << 20
	// watchMemory is about what a watch takes for each unit of its weight.
	watchMemory = 1 << 10
)

// census says who held how much of one limit at one moment. listener.mu guards it.
type census struct {
	// byName has the holdings of each keyspace, and under "" those of the connections that are for
	// none. keyspaces has the former, the largest first.
	byName    map[string]*holdings
	keyspaces []*holdings
	// leaving is what evicted connections are about to give back. It is in nobody's holdings.
	leaving int64
}

// holdings are the connections of one keyspace, and the sum of what they hold.
type holdings struct {
	amount int64
	conns  []holding
	// isSorted says that conns are in the order in which they are evicted.
	isSorted bool
}

// holding is what one connection holds. rank is lowest for the first to be evicted.
type holding struct {
	conn   *conn
	amount int64
	rank   time.Duration
}

// outlook says whether a claim can expect room.
type outlook int

const (
	// noRoom means that no keyspace holds enough more than the claim's holder.
	noRoom outlook = iota
	// roomIsInUse means that some do, but that too few of their connections may be evicted now.
	roomIsInUse
	roomIsComing
)

// evictFor evicts as many connections as give back lack, or none if that is not possible. l.mu
// is held.
func (l *listener) evictFor(cl *claim, lack int64) outlook {
	// A recent census suffices to evict nobody. An eviction needs a new one.
	if recent := l.censuses[cl.limit]; recent != nil {
		if victims, result := l.chooseVictims(recent, cl, lack); len(victims) == 0 {
			return result
		}
	}
	victims, result := l.chooseVictims(l.takeCensus(cl.limit), cl, lack)
	for _, c := range victims {
		l.evict(c, cl.limit)
	}
	return result
}

// chooseVictims returns connections that hold at least lack, together with those that are leaving.
// It adds as much of cl.spare as it can. It takes those of the largest keyspace first, and of those
// the longest idle. l.mu is held.
func (l *listener) chooseVictims(all *census, cl *claim, lack int64) (victims []*conn, _ outlook) {
	lack -= all.leaving
	if lack <= 0 {
		return nil, roomIsComing
	}
	own, _ := l.wantedUpTo(cl)
	own += all.mostHeldBy(append([]string{cl.holder}, cl.alsoFor...))
	_, hasLostLately := l.lostAt[cl.holder]
	isCrowding := func(amount int64) bool {
		// Once the claim is met, the spare room of one more victim counts as the holder's.
		surplus := max(1-lack, 0)
		return amount > crowdingFactor*max(own+surplus, all.usual())
	}

	result := noRoom
	for _, large := range all.keyspaces {
		left := large.amount
		if !isCrowding(left) {
			break
		}
		result = roomIsInUse
		for _, h := range large.inOrder() {
			reversesRoles := left-h.amount < own
			if (reversesRoles && hasLostLately) || !h.conn.mayBeEvicted(cl.limit) {
				continue
			}
			victims = append(victims, h.conn)
			left, lack = left-h.amount, lack-h.amount
			if lack+cl.spare <= 0 {
				return victims, roomIsComing
			}
			if !isCrowding(left) {
				break
			}
		}
	}
	if lack > 0 {
		return nil, result
	}
	return victims, roomIsComing
}

// takeCensus returns a new census of the limit, and keeps it for censusTTL. l.mu is held.
func (l *listener) takeCensus(limit activity.Limit) *census {
	maps.DeleteFunc(l.lostAt, func(_ string, at time.Time) bool { return time.Since(at) > lossMemory })

	all := &census{byName: map[string]*holdings{}}
	for c, scope := range l.admitted {
		all.add(c, scope.keyspace, c.holds(limit))
	}
	slices.SortFunc(all.keyspaces, func(a, b *holdings) int { return cmp.Compare(b.amount, a.amount) })

	l.censuses[limit] = all
	time.AfterFunc(censusTTL, func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		if l.censuses[limit] == all {
			delete(l.censuses, limit)
		}
	})
	return all
}

func (all *census) add(c *conn, keyspace string, amount int64) {
	if amount <= 0 {
		return
	}
	if at := c.evictedAt.Load(); at != nil && time.Since(*at) < maxLeavingTime {
		all.leaving += amount
		return
	}

	of := all.byName[keyspace]
	if of == nil {
		of = &holdings{}
		all.byName[keyspace] = of
		// Operators, standbys and proxies for all keyspaces are no tenants, and lose nothing.
		if keyspace != "" {
			all.keyspaces = append(all.keyspaces, of)
		}
	}
	of.amount += amount
	of.conns = append(of.conns, holding{conn: c, amount: amount})
}

// usual returns what the median keyspace holds. If tenants of one size fill a node, the node is too
// small, and none of them is to pay for a newcomer. The two largest never count as usual, since
// they may be leakers that have kept all others out.
func (all *census) usual() int64 {
	middle := max(len(all.keyspaces)/2, 2)
	if middle >= len(all.keyspaces) {
		return 0
	}
	return all.keyspaces[middle].amount
}

func (all *census) mostHeldBy(keyspaces []string) (most int64) {
	for _, name := range keyspaces {
		if of := all.byName[name]; of != nil {
			most = max(most, of.amount)
		}
	}
	return most
}

// inOrder returns the connections, the longest idle first.
func (of *holdings) inOrder() []holding {
	if of.isSorted {
		return of.conns
	}
	of.isSorted = true
	for i := range of.conns {
		h := &of.conns[i]
		h.rank = time.Duration(h.conn.calledAt.Load())
		// Nothing can tell a client of HTTP/1 to leave between two requests. Its next one could
		// cross the close, as at idleTimeout, so such connections come after all others.
		if h.conn.goAway == nil && h.conn.usage.streams.amount.Load() == 0 {
			h.rank += h.conn.listener.uptime()
		}
	}
	slices.SortFunc(of.conns, func(a, b holding) int { return cmp.Compare(a.rank, b.rank) })
	return of.conns
}

// holds returns how much c holds of a limit.
func (c *conn) holds(limit activity.Limit) int64 {
	streams, watches := c.usage.streams.amount.Load(), c.usage.watches.amount.Load()
	switch limit {
	case activity.Connections:
		return 1
	case activity.Streams:
		return streams
	case activity.Watches:
		return watches
	}
	return connMemory + streams*streamMemory + watches*watchMemory
}

// mayBeEvicted reports whether c can be closed soon, and without harm, to make room in a limit.
func (c *conn) mayBeEvicted(limit activity.Limit) bool {
	now := c.listener.uptime()
	_, isPage := c.raw.(remoteConn)
	isLeaving := c.evictedAt.Load() != nil || c.isSentAway()
	keepsLease := now < time.Duration(c.sparedUntil.Load())
	if isPage || isLeaving || keepsLease || c.hasUnreadResponses() {
		return false
	}
	if limit != activity.Connections && c.goAway != nil && c.holds(activity.Memory) >= hoardMemory {
		return true
	}
	hasCall := c.callsEnded.Load() != c.callsBegun.Load()
	return !hasCall && now-time.Duration(c.calledAt.Load()) >= idleTime
}

// evict begins to close c, to make room in a limit. That counts as a refusal of c's keyspace by the
// limit. l.mu is held.
func (l *listener) evict(c *conn, limit activity.Limit) {
	now, keyspace := time.Now(), l.admitted[c].keyspace
	c.evictedAt.Store(&now)
	l.lostAt[keyspace] = now
	clear(l.censuses) // They do not have c as leaving.
	if meter := c.meter.Load(); meter != nil {
		l.cfg.refused(meter, limit)
	}

	reason := fmt.Sprintf("the node has no %s left for others, and keyspace %s holds over %d times as much",
		limit, keyspace, crowdingFactor)
	next := fmt.Sprintf("look in `flotilla keyspace show %s` for a client that leaks connections or watches", keyspace)
	go func() {
		l.logRefusal("etcd connection evicted", c.raw.RemoteAddr(), reason, next)
		c.move()
		if c.goAway == nil {
			c.closeWhenIdle()
		}
	}()
}

// uptime is the clock of a connection's calls. Unlike a time.Time, it fits into an atomic number.
func (l *listener) uptime() time.Duration { return time.Since(l.began) }

// noteCall records that the client has connected, or has begun a call.
func (c *conn) noteCall() { c.calledAt.Store(int64(c.listener.uptime())) }

// noteRenewal records that the client renews a lease. ttl is 0 until the lease has been renewed.
func (c *conn) noteRenewal(ttl time.Duration) {
	until := int64(c.listener.uptime() + max(ttl, leaseProtection))
	for {
		// Another lease of the connection may last longer.
		old := c.sparedUntil.Load()
		if old >= until || c.sparedUntil.CompareAndSwap(old, until) {
			return
		}
	}
}
