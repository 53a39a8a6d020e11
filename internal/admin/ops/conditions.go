package ops

import (
	"flotilla/internal/util/inner"
	"flotilla/raft/wire"
)

// The methods of client.Client and of steward.Admin are released, so they take no further
// arguments. What flotilla's own callers must tell them is therefore a field of the receiver (see
// package inner). A function here that returns a client or an Admin leaves its argument as it is.
// A client that it returns shares the connections of that argument, and needs no Close of its own.

// ClientConditions hold for all requests of one *client.Client. The zero value is that of a user.
type ClientConditions struct {
	// seen has the conditions by name, and none whose Tenant is 0. Copies of a client share the
	// map, so it is replaced and never changed.
	seen map[string]Seen
	// Canvassed says that the caller has just asked all nodes, so the client's own guards need not.
	Canvassed bool
	// Shunned are the nodes to which no request may go. A canvass still asks them.
	Shunned []wire.NodeID
}

// Seen returns the condition for a request that changes something. A request has room for only one,
// so it is zero if there are several (see ForName).
func (c *ClientConditions) Seen() Seen {
	if len(c.seen) == 1 {
		for _, only := range c.seen {
			return only
		}
	}
	return Seen{}
}

// SetSeen makes each of these names stand only for its tenant, in all later changes through c. No
// change may be under way.
func SetSeen(c inner.Holder[ClientConditions], all ...Seen) {
	inner.Of(c).seen = seenByName(all...)
}

func seenByName(all ...Seen) map[string]Seen {
	byName := map[string]Seen{}
	for _, s := range all {
		if s.Tenant != 0 {
			byName[s.Name] = s
		}
	}
	return byName
}

// ForName returns the client for the requests about one of the keyspaces that c has seen.
func ForName[C any, P inner.Pointer[C, ClientConditions]](c P, name string) P {
	return inner.With(c, func(with *ClientConditions) { with.seen = seenByName(with.seen[name]) })
}

// Canvassed returns a client whose guards ask nobody. It is for a caller that has just made one
// canvass for many requests.
func Canvassed[C any, P inner.Pointer[C, ClientConditions]](c P) P {
	return inner.With(c, func(with *ClientConditions) { with.Canvassed = true })
}

// Shunning returns a client that sends its requests to none of nodes. A node that was given up may
// still run, and would answer for a cluster that has ended.
func Shunning[C any, P inner.Pointer[C, ClientConditions]](c P, nodes []wire.NodeID) P {
	return inner.With(c, func(with *ClientConditions) { with.Shunned = nodes })
}

// AdminConditions hold for all calls of one *steward.Admin. The zero value is that of a user.
type AdminConditions struct {
	// Seen is checked by each lookup of a keyspace's name.
	Seen Seen
	// Uploaded is the keyspace whose deletion need not wait for the backup, or 0.
	Uploaded wire.GroupID
}

// WithSeen returns an Admin for which seen.Name stands only for that tenant.
func WithSeen[A any, P inner.Pointer[A, AdminConditions]](admin P, seen Seen) P {
	return inner.With(admin, func(with *AdminConditions) { with.Seen = seen })
}

// WithUploaded returns an Admin which knows that a recovery has read the backup's copy of keyspace
// id, and has found it no older than the survivors.
//
// A deletion that waits for the backup ends when the keyspace's leader confirms the upload. A
// keyspace without a quorum has no leader, so a node trusts the admin who calls DiscardLost.
func WithUploaded[A any, P inner.Pointer[A, AdminConditions]](admin P, id wire.GroupID) P {
	return inner.With(admin, func(with *AdminConditions) { with.Uploaded = id })
}
