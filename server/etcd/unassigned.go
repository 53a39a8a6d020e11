package etcd

import (
	"net/netip"
	"sync"

	"flotilla/internal/util/budget"
)

// maxUnassigned bounds the unassigned calls of all anonymous connections together. A call is
// unassigned if it counts against no keyspace's limits, such as a login or a health check. A
// connection is anonymous if it belongs to no keyspace yet. With little memory the bound is lower
// (anonymousCapacity).
const maxUnassigned = 2048

// unassignedCalls counts the unassigned calls by client machine, which is known by its IP address
// or network. Anybody can keep such a call going, as a stream of health checks or a login whose
// message never arrives. The logins of all tenants need the same memory, so one machine must not be
// able to take it all.
//
// Each machine therefore has a gauge, an amount with a limit, which also adds to the gauge all. The
// machines share that limit as keyspaces share a node's limits: its second half is only for
// machines that have few calls.
type unassignedCalls struct {
	all gauge

	mu sync.Mutex
	// byOrigin maps a machine's address (see originOf) to its gauge. It has only the machines with
	// calls in progress.
	byOrigin map[netip.Prefix]*gauge
}

// anonymousCapacity returns how many connections and calls fit into memory, the account that all
// anonymous connections share. Connections get a quarter of it and calls a half, so that neither
// can starve the other. A connection takes connMemory, and a call takes streamMemory plus its
// receive window. However little memory there is, one connection and two calls are allowed.
func anonymousCapacity(memory *budget.Account) (connections, calls int) {
	limit := memory.MaxReservation()
	connections = int(min(max(limit/4/connMemory, 1), maxAnonymous))
	calls = int(min(max(limit/2/(streamWindow+streamMemory), 2), maxUnassigned))
	return connections, calls
}

// takeFor reports whether an unassigned call of connection c may go ahead, and if so counts it. The
// call may go ahead if c has fewer than limit such calls, and c's machine is within its share. The
// caller must then call releaseFor when the call ends.
func (u *unassignedCalls) takeFor(c *conn, limit int32) bool {
	if c.unassignedCalls.Add(1) <= limit && u.take(originOf(c.raw)) {
		return true
	}
	c.unassignedCalls.Add(-1)
	return false
}

func (u *unassignedCalls) releaseFor(c *conn) {
	u.release(originOf(c.raw))
	c.unassignedCalls.Add(-1)
}

// take counts a call of the machine from, and reports whether its share allows the call. If so, the
// caller must call release when the call ends.
func (u *unassignedCalls) take(from netip.Prefix) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	machine := u.byOrigin[from]
	if machine == nil {
		machine = &gauge{limit: u.all.limit, parent: &u.all}
	}
	if !machine.take(1) {
		return false
	}
	u.byOrigin[from] = machine
	return true
}

func (u *unassignedCalls) release(from netip.Prefix) {
	u.mu.Lock()
	defer u.mu.Unlock()
	machine := u.byOrigin[from]
	machine.add(-1)
	if machine.amount.Load() == 0 {
		delete(u.byOrigin, from)
	}
}
