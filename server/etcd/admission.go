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
	"flotilla/internal/tenant/budget"
	"flotilla/raft/wire"
	"flotilla/server/internal/activity"
)

// Every connection has a place. One that belongs to a role or a keyspace counts in the limits on connections, and keeps its place.
// A stranger is one that has yet to show that it belongs anywhere: it has no certificate, or is being turned away. Anyone can open
// those, so they have a room and a memory account of their own, and a new one always gets in by pushing another out.
const (
	// maxStrangers is the size of that room, unless files or memory are short.
	maxStrangers = 1024
	// strangerTurn is the time in which new connections of gRPC may replace a full room, and the longest that one of them waits.
	// It is below the five seconds that clients usually allow for connecting.
	strangerTurn = 3 * time.Second
	// strangersGroup is the id under which the memory of strangers is counted. No group has it.
	strangersGroup flotilla.GroupID = wire.MaxNumber
)

// place is where a connection counts. It is under listener.mu.
type place struct {
	// shares says that it counts in Limits.KeyspaceConnections, with all others of the same keyspace.
	shares   bool
	keyspace string
	memory   *budget.Reservation
}

// admit gives c a place, if the limits leave room. l.mu is held.
func (l *listener) admit(c *conn) (err error) {
	switch kind := c.credential.kind; {
	case l.life.Err() != nil:
		err = net.ErrClosed
	case c.refusal != nil || kind == noCertificate:
		err = l.admitStranger(c)
	case kind == foreignCertificate: // if several keyspaces trust it, it moves with its first call
		var g flotilla.GroupID
		if groups := c.verdict.Load().groups; len(groups) > 0 {
			g = groups[0]
		}
		first, _ := l.view().FindGroup(g)
		err = l.seat(c, place{shares: true, keyspace: first.Name})
	default:
		err = l.seat(c, place{shares: !c.rights.All(), keyspace: c.rights.Keyspace})
	}
	if err != nil {
		return err
	}
	if !c.expires.IsZero() {
		c.cutAt(c.expires)
	}
	context.AfterFunc(c.life, func() {
		l.mu.Lock()
		p := l.admitted[c]
		l.unseat(c)
		l.mu.Unlock()
		l.noteClosed(c, p)
		c.countIn(nil)
		_ = c.raw.Close() // without a TLS alert, which could block
	})
	return nil
}

// cutAt has the connection cut at a time, unless it has ended before.
func (c *conn) cutAt(t time.Time) {
	timer := time.AfterFunc(time.Until(t), c.cut)
	context.AfterFunc(c.life, func() { timer.Stop() })
}

// seat makes c count at p in place of where it has counted so far, if the limits leave room. l.mu is held.
func (l *listener) seat(c *conn, p place) (err error) {
	defer func() { l.countSeat(c, p.keyspace, err) }()
	was, seated := l.admitted[c]
	switch limits := l.cfg.Limits; {
	case seated && was.keyspace == p.keyspace:
		return nil
	case !seated && len(l.admitted) >= limits.Connections:
		return fmt.Errorf("the node is at its limit of %d connections", limits.Connections)
	case !p.shares || l.restricted[p.keyspace] < limits.KeyspaceConnections:
	case c.credential.kind == ownCertificate:
		return fmt.Errorf("the role '%s' is at its limit of %d connections", c.rights, limits.KeyspaceConnections)
	default:
		return fmt.Errorf("keyspace %s is at its limit of %d connections", p.keyspace, limits.KeyspaceConnections)
	}
	id, _ := l.view().Keyspace(p.keyspace) // group 0 if the connection is not for one keyspace
	if p.memory, err = l.holdMemory(c, id); err != nil {
		return err
	}
	l.unseat(c)
	if l.admitted[c] = p; p.shares {
		l.restricted[p.keyspace]++
	}
	return nil
}

// countSeat counts a connection that has got a place in a keyspace, or the refusal of one.
func (l *listener) countSeat(c *conn, keyspace string, refusal error) {
	id, found := l.view().Keyspace(keyspace)
	switch _, short := errors.AsType[*budget.Error](refusal); {
	case !found || l.meter == nil:
	case refusal == nil:
		c.countIn(l.meter(id))
	case short:
		l.cfg.refused(l.meter(id), activity.Memory)
	default:
		l.cfg.refused(l.meter(id), activity.Connections)
	}
}

// holdMemory counts a connection in the account of a group, which becomes that of the connection.
func (l *listener) holdMemory(c *conn, id flotilla.GroupID) (*budget.Reservation, error) {
	if l.memory == nil {
		return nil, nil
	}
	purpose := budget.Session
	if id == 0 && c.rights.All() {
		purpose = budget.Operator
	}
	hold := l.memory(id).ReservationFor(purpose)
	if err := hold.TryTake(connMemory); err != nil {
		return nil, err
	}
	c.account.Store(hold.Account())
	return hold, nil
}

// unseat frees the place of c, if it has one. l.mu is held.
func (l *listener) unseat(c *conn) {
	if p, seated := l.admitted[c]; seated {
		delete(l.admitted, c)
		p.memory.Close()
		if p.shares {
			if l.restricted[p.keyspace]--; l.restricted[p.keyspace] == 0 {
				delete(l.restricted, p.keyspace)
			}
		}
	} else if i := slices.IndexFunc(l.strangers, func(s stranger) bool { return s.conn == c }); i >= 0 {
		l.strangers[i].memory.Close()
		l.strangers = slices.Delete(l.strangers, i, i+1)
	}
}

// stranger is a connection in the room for strangers.
type stranger struct {
	conn   *conn
	from   netip.Prefix
	memory *budget.Reservation
}

// strangerDelay returns how long a new connection of gRPC waits before it pushes another out. A client of gRPC connects to every node,
// and reconnects at once. Without the wait, a crowd that is larger than the room would keep the node busy with handshakes, and cut
// off its own logins. A machine that has few connections does not wait behind the flood of another.
func (l *listener) strangerDelay(from netip.Prefix) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.strangers) < l.maxStrangers {
		return 0
	}
	if counts, most := l.countStrangers(); counts[from] < most/4 {
		return 0
	}
	delay := min(max(time.Until(l.nextPush), 0)+strangerTurn/time.Duration(l.maxStrangers), strangerTurn)
	l.nextPush = time.Now().Add(delay)
	return delay
}

// countStrangers returns the number of strangers of each machine, and the highest of those. l.mu is held.
func (l *listener) countStrangers() (counts map[netip.Prefix]int, most int) {
	counts = map[netip.Prefix]int{}
	for _, s := range l.strangers {
		counts[s.from]++
		most = max(most, counts[s.from])
	}
	return counts, most
}

// admitStranger puts c into the room for strangers. l.mu is held.
func (l *listener) admitStranger(c *conn) error {
	if len(l.strangers) >= l.maxStrangers {
		l.pushOutStranger()
	}
	hold, err := l.holdMemory(c, strangersGroup)
	if err != nil && len(l.strangers) > 0 {
		l.pushOutStranger()
		hold, err = l.holdMemory(c, strangersGroup)
	}
	if err == nil {
		l.strangers = append(l.strangers, stranger{c, originOf(c.raw), hold})
	}
	return err
}

// pushOutStranger cuts the oldest stranger of the machine that has most. So a flood from one does not reach a login from another.
func (l *listener) pushOutStranger() {
	counts, most := l.countStrangers()
	c := l.strangers[slices.IndexFunc(l.strangers, func(s stranger) bool { return counts[s.from] == most })].conn
	l.unseat(c)
	c.cut()
}

// originOf returns the addresses of the client's machine: one of IPv4, or a network of IPv6.
func originOf(raw net.Conn) (origin netip.Prefix) {
	if tcp, ok := raw.RemoteAddr().(*net.TCPAddr); ok {
		addr := tcp.AddrPort().Addr().Unmap()
		origin, _ = addr.Prefix(min(addr.BitLen(), 64)) // fails only for too many bits
	}
	return origin
}

// settle makes a connection without rights count in the limits of the first keyspace that lets it in, by token, by trust or by being
// open. It is then no stranger any more. The error is a gRPC status.
func (c *conn) settle(k *keyspace) error {
	if kind := c.credential.kind; kind == ownCertificate || kind == plainLoopback || c.settled.Load() {
		return nil
	}
	l := c.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.settled.Load() || c.life.Err() != nil { // a place would never be freed
		return nil
	}
	if err := l.seat(c, place{shares: true, keyspace: k.name}); err != nil {
		return shortage(err)
	}
	c.settled.Store(true)
	return nil
}

// connections returns all that have a place.
func (l *listener) connections() []*conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := slices.Collect(maps.Keys(l.admitted))
	for _, s := range l.strangers {
		all = append(all, s.conn)
	}
	return all
}

func (l *listener) cutAll() {
	for _, c := range l.connections() {
		c.cut()
	}
}
