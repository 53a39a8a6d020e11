package etcd

import (
	"net/netip"
	"sync"

	"flotilla/internal/util/budget"
)

// maxUnassigned bounds the calls of all connections without rights that count for no keyspace,
// unless memory is short.
const maxUnassigned = 2048

// unassignedCalls counts those calls by the machine that makes them. Anybody can keep one going, as
// a stream of health checks or a login that never arrives, and the logins of all tenants need the
// same memory. So machines share the calls as keyspaces share a node's: the second half is only for
// those that have few.
type unassignedCalls struct {
	all gauge

	mu sync.Mutex
	// of has only the machines with calls in progress.
	of map[netip.Prefix]*gauge
}

// anonymousCapacity returns how many connections and calls fit into the account of anonymous
// connections, so that neither leaves the other nothing.
func anonymousCapacity(memory *budget.Account) (connections, calls int) {
	limit := memory.MaxReservation()
	return int(min(max(limit/4/connMemory, 1), maxAnonymous)), int(min(
		max(limit/2/(streamWindow+streamMemory), 2), maxUnassigned,
	))
}

// takeFor counts a call of c if c has fewer than limit, and its machine is within its share. The
// caller must then call releaseFor.
func (u *unassignedCalls) takeFor(c *conn, limit int32) bool {
	if c.unassigned.Add(1) <= limit && u.take(originOf(c.raw)) {
		return true
	}
	c.unassigned.Add(-1)
	return false
}

func (u *unassignedCalls) releaseFor(c *conn) {
	u.release(originOf(c.raw))
	c.unassigned.Add(-1)
}

// take counts a call if the limit allows it. The caller must then call release.
func (u *unassignedCalls) take(from netip.Prefix) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	machine := u.of[from]
	if machine == nil {
		machine = &gauge{limit: u.all.limit, sum: &u.all}
	}
	if !machine.take(1) {
		return false
	}
	u.of[from] = machine
	return true
}

func (u *unassignedCalls) release(from netip.Prefix) {
	u.mu.Lock()
	defer u.mu.Unlock()
	machine := u.of[from]
	machine.add(-1)
	if machine.amount.Load() == 0 {
		delete(u.of, from)
	}
}
