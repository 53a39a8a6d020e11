package etcd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"time"

	"flotilla"
	"flotilla/internal/util/budget"
	"flotilla/raft/wire"
	"flotilla/server/internal/activity"
)

// This file applies the limits on connections. Every connection is counted in one of two places:
//
//   - A connection that belongs to a keyspace, or to a role that its certificate names, is in
//     l.admitted. It counts against Config.Limits, or has a place in the reserve for small
//     keyspaces (reserve.go). It is never evicted.
//   - An anonymous connection, in l.anonymous, has yet to show that it belongs anywhere: it has no
//     certificate, or is being rejected (c.refusal). Anyone can open such connections, so they have
//     their own pool and memory account. A new one always gets in, by evicting another if the pool
//     is full.
//
// An anonymous connection moves to l.admitted when a keyspace first lets it in, as after a login
// (assignToKeyspace).
//
// Each connection also reserves connMemory in a memory account, and is counted in the metrics of
// its keyspace (an activity.Meter).
const (
	// maxAnonymous is the size of the anonymous pool, unless files or memory are short.
	maxAnonymous = 1024
	// anonymousTurnoverTime paces evictions: it takes at least this long until new gRPC connections
	// have evicted every connection of a full pool. It is also the longest that a new connection
	// waits, and is below the five seconds that clients usually allow for connecting.
	anonymousTurnoverTime = 3 * time.Second
	// anonymousGroup is the id under which the memory of anonymous connections is counted. No group
	// has it.
	anonymousGroup flotilla.GroupID = wire.MaxNumber
)

// limitScope says against which limits an admitted connection counts. listener.mu guards it.
type limitScope struct {
	// sharesLimit is true if the connection counts against Limits.KeyspaceConnections, together
	// with all others of the same keyspace. listener.keyspaceConnections has those counts, by
	// keyspace.
	sharesLimit bool
	// keyspace is empty if the connection's certificate is not for one keyspace.
	keyspace string
	memory   *budget.Reservation
	// isInReserve is true if the connection does not count against Limits.Connections.
	isInReserve bool
}

// admit counts the new connection c against the limits, or returns an error if they do not allow
// it. It arranges that c is closed when its certificate expires, and is taken out of the counts
// when it ends. l.mu is held.
func (l *listener) admit(c *conn) error {
	if err := l.countNewConn(c); err != nil {
		return err
	}

	if !c.expires.IsZero() {
		c.disconnectAt(c.expires)
	}
	context.AfterFunc(c.ctx, func() {
		l.mu.Lock()
		scope := l.admitted[c]
		l.removeFromLimits(c)
		l.mu.Unlock()
		l.recordClosed(c, scope)
		c.countIn(nil)
		_ = c.raw.Close() // without a TLS alert, which could block
	})
	return nil
}

// countNewConn puts c into the anonymous pool, or into the limits that its credential selects. l.mu
// is held.
func (l *listener) countNewConn(c *conn) error {
	if l.ctx.Err() != nil {
		return net.ErrClosed
	}
	if c.refusal != nil || c.credential.kind == noCertificate {
		return l.admitAnonymous(c)
	}
	if c.credential.kind == foreignCertificate {
		// The certificate is from a CA that keyspaces trust, and not from flotilla's own.
		// trustResult lists those keyspaces. Count the connection for the first of them. If there
		// are several, its first call moves it to the one that it uses.
		var g flotilla.GroupID
		if groups := c.trustResult.Load().groups; len(groups) > 0 {
			g = groups[0]
		}
		first, _ := l.view().FindGroup(g)
		return l.moveToScope(c, limitScope{sharesLimit: true, keyspace: first.Name})
	}
	// The client has a certificate of flotilla's own CA, or uses plain text on loopback. Only a
	// connection with all rights is exempt from the limit per keyspace.
	return l.moveToScope(c, limitScope{sharesLimit: !c.rights.All(), keyspace: c.rights.Keyspace})
}

// disconnectAt arranges for the connection to be closed at time t, unless it has ended before. A
// client with a certificate is moved to a new connection in time.
func (c *conn) disconnectAt(t time.Time) {
	if c.certificate != nil {
		c.scheduleMove(t)
	}
	timer := time.AfterFunc(time.Until(t), c.disconnect)
	context.AfterFunc(c.ctx, func() { timer.Stop() })
}

// moveToScope moves c to the limits of scope, if they allow it. l.mu is held.
func (l *listener) moveToScope(c *conn, scope limitScope) (err error) {
	defer func() { l.meterAdmission(c, scope.keyspace, err) }()
	was, assigned := l.admitted[c]
	if assigned && was.keyspace == scope.keyspace {
		return nil
	}
	limits := l.cfg.Limits
	id, found := l.view().Keyspace(scope.keyspace) // group 0 if the connection is for no keyspace
	if !found && scope.keyspace != "" {
		// Calls that wait for a lookup use the connection's account, and those of past tenants must
		// not fill that of the operators.
		id = missingGroup
	}

	// A place in the reserve does not pass to another keyspace, which may be large.
	hasPlace := assigned && !was.isInReserve
	scope.isInReserve = !hasPlace && len(l.admitted)-l.inReserve >= limits.Connections
	if scope.isInReserve && (id == missingGroup || !l.reserveAdmits(scope)) {
		return fmt.Errorf("the node is at its limit of %d connections", limits.Connections)
	}
	if scope.sharesLimit && l.keyspaceConnections[scope.keyspace] >= limits.KeyspaceConnections {
		if c.credential.kind == ownCertificate {
			return fmt.Errorf("the role '%s' is at its limit of %d connections", c.rights, limits.KeyspaceConnections)
		}
		return fmt.Errorf("keyspace %s is at its limit of %d connections", scope.keyspace, limits.KeyspaceConnections)
	}

	scope.memory, err = l.reserveMemory(c, id)
	if err != nil {
		return err
	}

	l.removeFromLimits(c)
	l.admitted[c] = scope
	l.countScope(scope, 1)
	return nil
}

// countScope adds n, which is 1 or -1, to the counts that include a connection of scope. l.mu is
// held.
func (l *listener) countScope(scope limitScope, n int) {
	if scope.isInReserve {
		l.inReserve += n
	}
	if !scope.sharesLimit {
		l.unsharedConnections += n
		return
	}
	l.keyspaceConnections[scope.keyspace] += n
	if l.keyspaceConnections[scope.keyspace] == 0 {
		delete(l.keyspaceConnections, scope.keyspace)
	}
}

// meterAdmission counts in a keyspace's metrics that c was admitted, if refusal is nil, or else
// which limit has refused it.
func (l *listener) meterAdmission(c *conn, keyspace string, refusal error) {
	id, found := l.view().Keyspace(keyspace)
	if !found || l.meter == nil {
		// There is no keyspace to count it for, or no metrics are kept.
		return
	}
	_, exhausted := errors.AsType[*budget.Error](refusal)
	switch {
	case refusal == nil:
		c.countIn(l.meter(id))
	case exhausted:
		l.cfg.refused(l.meter(id), activity.Memory)
	default:
		l.cfg.refused(l.meter(id), activity.Connections)
	}
}

// reserveMemory counts the memory of a connection in the account of a group, and makes that the
// connection's account.
func (l *listener) reserveMemory(c *conn, id flotilla.GroupID) (*budget.Reservation, error) {
	if l.memory == nil {
		return nil, nil
	}
	purpose := budget.Session
	// Operators' connections, which have all rights and no keyspace, share an account of their own.
	if id == 0 && c.rights.All() {
		purpose = budget.Operator
	}
	reservation := l.memory(id).ReservationFor(purpose)
	if err := reservation.TryTake(connMemory); err != nil {
		return nil, err
	}
	c.account.Store(reservation.Account())
	return reservation, nil
}

// removeFromLimits removes c from the limits, if it counts in any. l.mu is held.
func (l *listener) removeFromLimits(c *conn) {
	if scope, assigned := l.admitted[c]; assigned {
		delete(l.admitted, c)
		scope.memory.Close()
		l.countScope(scope, -1)
	} else if i := slices.IndexFunc(l.anonymous, func(s anonymousConn) bool { return s.conn == c }); i >= 0 {
		l.anonymous[i].memory.Close()
		l.anonymous = slices.Delete(l.anonymous, i, i+1)
	}
}

// anonymousConn is a connection in the anonymous pool.
type anonymousConn struct {
	conn   *conn
	from   netip.Prefix
	memory *budget.Reservation
}

// evictionDelay returns how long a new gRPC connection waits before it evicts another anonymous
// one. A gRPC client connects to every node, and reconnects immediately. Without the wait, more
// clients than the pool holds would keep the node busy with handshakes, and cut off each other's
// logins. A client machine that has few connections does not wait behind the flood of another.
func (l *listener) evictionDelay(from netip.Prefix) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.anonymous) < l.maxAnonymous {
		return 0
	}
	// A machine has few connections if it has less than a quarter of those of the busiest one.
	if counts, highest := l.countAnonymous(); counts[from] < highest/4 {
		return 0
	}
	// Let the waiting connections go on one by one, evenly spaced. With a pool of 1,024 they are
	// about 3 ms apart. nextEviction is the time of the last one in line.
	delay := min(
		max(time.Until(l.nextEviction), 0)+anonymousTurnoverTime/time.Duration(l.maxAnonymous),
		anonymousTurnoverTime,
	)
	l.nextEviction = time.Now().Add(delay)
	return delay
}

// countAnonymous returns the number of anonymous connections of each machine, and the highest of
// those. l.mu is held.
func (l *listener) countAnonymous() (counts map[netip.Prefix]int, highest int) {
	counts = map[netip.Prefix]int{}
	for _, s := range l.anonymous {
		counts[s.from]++
		highest = max(highest, counts[s.from])
	}
	return counts, highest
}

// admitAnonymous puts c into the anonymous pool. l.mu is held.
func (l *listener) admitAnonymous(c *conn) error {
	if len(l.anonymous) >= l.maxAnonymous {
		l.evictAnonymous()
	}
	reservation, err := l.reserveMemory(c, anonymousGroup)
	if err != nil && len(l.anonymous) > 0 {
		l.evictAnonymous()
		reservation, err = l.reserveMemory(c, anonymousGroup)
	}
	if err == nil {
		l.anonymous = append(l.anonymous, anonymousConn{c, originOf(c.raw), reservation})
	}
	return err
}

// evictAnonymous closes the oldest anonymous connection of the client machine that has most of
// them. So a flood from one machine does not affect a login from another.
func (l *listener) evictAnonymous() {
	counts, highest := l.countAnonymous()
	oldest := slices.IndexFunc(l.anonymous, func(s anonymousConn) bool {
		return counts[s.from] == highest
	})
	c := l.anonymous[oldest].conn
	l.removeFromLimits(c)
	c.disconnect()
}

// originOf identifies the client's machine: by its IPv4 address, or by its IPv6 /64 network.
func originOf(raw net.Conn) netip.Prefix { return originOfAddr(raw.RemoteAddr()) }

func originOfAddr(from net.Addr) (origin netip.Prefix) {
	if tcp, ok := from.(*net.TCPAddr); ok {
		addr := tcp.AddrPort().Addr().Unmap()
		origin, _ = addr.Prefix(min(addr.BitLen(), 64)) // fails only for too many bits
	}
	return origin
}

// assignToKeyspace moves a connection to the limits of k, if k is the first keyspace that lets it
// in: by a token, by trusting its certificate, or by being open to all. The connection is then no
// longer anonymous. Connections with a certificate of flotilla's own CA, or in plain text on
// loopback, have their limits from the start, and stay there. The error is a gRPC status.
func (c *conn) assignToKeyspace(k *keyspace) error {
	if kind := c.credential.kind; kind == ownCertificate || kind == plainLoopback || c.assignedToKeyspace.Load() {
		return nil
	}
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	// Check again under the lock. Also skip a connection that has ended, because it would never
	// release its count.
	if c.assignedToKeyspace.Load() || c.ctx.Err() != nil {
		return nil
	}
	if err := l.moveToScope(c, limitScope{sharesLimit: true, keyspace: k.name}); err != nil {
		return overloadStatus(err)
	}
	c.assignedToKeyspace.Store(true)
	return nil
}

// connections returns all connections that are admitted or anonymous.
func (l *listener) connections() []*conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Collect(maps.Keys(l.admitted))
	for _, s := range l.anonymous {
		all = append(all, s.conn)
	}
	return all
}

func (l *listener) disconnectAll() {
	for _, c := range l.connections() {
		c.disconnect()
	}
}
