package etcd

import (
	"sync/atomic"
	"time"

	"flotilla/internal/util/fair"
	"flotilla/internal/util/syncutil"
	"flotilla/server/internal/activity"
)

const (
	// Once half of the node's limit on a resource is in use, the rest is reserved for light users.
	// Those are the keyspaces that hold at most 1/lightUseDivisor of their own limit. So a few busy
	// keyspaces cannot shut out the others. For example, if a node allows 10,000 requests and a
	// keyspace 640, then beyond 5,000 requests at the node no keyspace can get more than 10.
	lightUseDivisor = 64
	// A node allows watchesPerCall times as many watches as streams (Limits.Calls), because a watch
	// costs much less than a stream.
	watchesPerCall = 8
)

// usage counts the resources that clients hold at this node, such as open requests and their bytes,
// so that no client can take them all.
//
// There is a usage at each of three levels: for each connection, for each keyspace, and for the
// node. A call counts at all three, and each level has its own limits. Each resource is counted by
// a gauge. A call takes from the gauges of its connection and of its keyspace (a gaugePair). The
// keyspace's gauge passes the amount on to the node's.
type usage struct {
	requests, streams, requestBytes gauge
	// lookups counts the calls that wait to learn whether their keyspace exists. Such calls count
	// in the usage of a placeholder keyspace (Server.placeholderKeyspace), as do the logins of the
	// callers that share it. Anybody can cause a lookup. So lookups have a gauge of their own, and
	// cannot fill the gauge requests, which those logins need.
	lookups gauge
	// unread and unreadLists are the bytes of responses that their clients have not read yet.
	// unreadLists counts the responses to scans, which are reads of many keys, and unread
	// all others.
	unread, unreadLists gauge
	// watches counts the watches, each with a weight for what it costs. stalled counts the bytes
	// that are held for watch streams whose clients do not read.
	watches, stalled gauge
	// paced counts the writes that wait for their keyspace's write rate, and pacedMemory what they
	// hold of the memory budget. They count in requests and requestBytes too. Their own limits are
	// lower, so that they leave room for the calls that never wait for the rate.
	paced, pacedMemory gauge
	// scans bounds how many scans run at the same time. Serializable ones wait for no peer, so
	// staleScans keeps them from using the room that scans has gained for waiting.
	scans      *fair.WideningGate
	staleScans *fair.Gate
	// writes bounds how many changes of keys are being proposed at the same time. It is nil if
	// Limits.KeyspaceWrites is 0.
	writes *fair.Gate
}

// nodeUsage returns the usage of the whole node. largestShare is the most that one keyspace may
// hold of its memory budget. The waiting writes of all busy keyspaces get half of that.
func nodeUsage(l Limits, largestShare int64) usage {
	return usage{
		requests:     gauge{limit: l.Calls},
		streams:      gauge{limit: l.Calls},
		watches:      gauge{limit: watchesPerCall * l.Calls},
		requestBytes: gauge{limit: l.Bytes},
		unread:       gauge{limit: l.Bytes},
		stalled:      gauge{limit: l.Bytes},
		unreadLists:  gauge{limit: l.Bytes},
		paced:        gauge{limit: pacedPart(l.Calls)},
		pacedMemory:  gauge{limit: int(min(int64(pacedMemoryFor(l.Bytes)), largestShare))},
	}
}

// keyspaceUsage returns the usage of one keyspace, whose gauges also count in those of the node.
func (s *Server) keyspaceUsage() usage {
	l, all := s.cfg.Limits, &s.usage
	var writes *fair.Gate
	if l.KeyspaceWrites > 0 {
		writes = fair.NewGate(int64(l.KeyspaceWrites))
	}

	return usage{
		requests:     all.requests.child(l.KeyspaceRequests),
		streams:      all.streams.child(l.KeyspaceStreams),
		watches:      all.watches.child(l.KeyspaceWatches),
		requestBytes: all.requestBytes.child(l.KeyspaceBytes),
		unread:       all.unread.child(l.KeyspaceBytes),
		stalled:      all.stalled.child(l.KeyspaceBytes),
		unreadLists:  all.unreadLists.child(l.KeyspaceBytes),
		lookups:      all.requests.child(l.KeyspaceRequests),
		paced:        all.paced.child(pacedPart(l.KeyspaceRequests)),
		pacedMemory:  all.pacedMemory.child(min(pacedMemoryFor(l.KeyspaceBytes), all.pacedMemory.limit/2)),
		scans:        fair.NewWideningGate(maxScans),
		staleScans:   fair.NewGate(maxScans),
		writes:       writes,
	}
}

// connUsage returns the usage of one connection. It has half the limits of a keyspace, so that a
// client that floods or hangs leaves capacity for the others. But it always allows one message of
// the node's largest size. For a keyspace that takes larger ones, see admitRequest.
func connUsage(cfg *Config) usage {
	l := cfg.Limits
	half := func(n int) int { return n - n/2 }
	return usage{
		requests:     gauge{limit: half(l.KeyspaceRequests)},
		streams:      gauge{limit: half(l.KeyspaceStreams)},
		requestBytes: gauge{limit: max(half(l.KeyspaceBytes), l.RequestBytes+messageOverhead)},
		unread:       gauge{limit: half(l.KeyspaceBytes)},
		unreadLists:  gauge{limit: half(l.KeyspaceBytes)},
		paced:        gauge{limit: pacedPart(half(l.KeyspaceRequests))},
		pacedMemory:  gauge{limit: pacedMemoryFor(half(l.KeyspaceBytes))},
	}
}

// gauge counts how much of one resource is in use, and has a limit for that amount.
type gauge struct {
	amount atomic.Int64
	limit  int
	// parent, if not nil, is a wider gauge in which the amount counts too. The parent of a
	// keyspace's gauge is the node's.
	parent *gauge
}

// child returns a keyspace's gauge with the given limit, whose amount also counts in the node's
// gauge g.
func (g *gauge) child(limit int) gauge { return gauge{limit: limit, parent: g} }

// add adds n without checking any limit. A negative n releases that much.
func (g *gauge) add(n int) {
	g.amount.Add(int64(n))
	if g.parent != nil {
		g.parent.add(n)
	}
}

// fits reports whether n could be added to g now, and changes nothing.
func (g *gauge) fits(n int) bool { return g.allows(g.amount.Load()+int64(n), n) }

// allows reports whether g may grow by n, to a total of amount. For a keyspace's gauge it also
// checks that n more fit in the node's gauge, which does not count n yet.
func (g *gauge) allows(amount int64, n int) bool {
	if amount > int64(g.limit) {
		return false
	}
	// Only a keyspace's gauge has the node's limit to check as well. Skip that check if the
	// keyspace holds nothing and asks for nothing. Unread responses are added without a check, so
	// those of other keyspaces can put the node over its limit, and that must not stop this
	// keyspace.
	if g.parent == nil || amount == 0 {
		return true
	}
	// A keyspace that holds little may use all of the node's limit, and any other only the
	// first half.
	capacity := g.parent.limit
	if amount > int64(max(g.limit/lightUseDivisor, 1)) {
		capacity /= 2
	}
	return g.parent.amount.Load()+int64(n) <= int64(capacity)
}

// take adds n if the limits allow it, and reports whether it has.
func (g *gauge) take(n int) bool {
	if !g.allows(g.amount.Add(int64(n)), n) {
		g.amount.Add(int64(-n))
		return false
	}
	if g.parent != nil {
		g.parent.add(n)
	}
	return true
}

// gaugePair has the gauges of a call's connection and of its keyspace, for one resource.
type gaugePair struct{ conn, keyspace *gauge }

func (c *call) requests() gaugePair {
	return gaugePair{&c.conn.usage.requests, &c.keyspace.requests}
}
func (c *call) streams() gaugePair { return gaugePair{&c.conn.usage.streams, &c.keyspace.streams} }
func (c *call) requestBytes() gaugePair {
	return gaugePair{&c.conn.usage.requestBytes, &c.keyspace.requestBytes}
}
func (c *call) unread() gaugePair { return gaugePair{&c.conn.usage.unread, &c.keyspace.unread} }

func (c *call) unreadLists() gaugePair {
	return gaugePair{&c.conn.usage.unreadLists, &c.keyspace.unreadLists}
}

func (a gaugePair) add(n int) {
	a.conn.add(n)
	a.keyspace.add(n)
}

func (a gaugePair) take(n int) bool {
	if !a.conn.take(n) {
		return false
	}
	if !a.keyspace.take(n) {
		a.conn.add(-n)
		return false
	}
	return true
}

// overLimit reports whether either gauge is over its limit, so that not even 0 more bytes fit.
func (a gaugePair) overLimit() bool { return !a.conn.fits(0) || !a.keyspace.fits(0) }

// awaitReaders holds a call back while its connection or keyspace has too many bytes of unread
// responses. If the clients do not read them within the time that a call may wait for a leader, it
// returns an error.
func (c *call) awaitReaders(unread gaugePair) error {
	const step = 20 * time.Millisecond
	for left := c.server.cfg.leaderWait(); unread.overLimit(); left -= step {
		if left <= 0 {
			return c.tooMany(activity.Bytes)
		}
		if err := syncutil.Sleep(c.ctx, step); err != nil {
			return err
		}
	}
	return nil
}
