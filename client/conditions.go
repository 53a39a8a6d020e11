package client

import (
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// conditions hold for all requests of one Client. The zero value is that of a user.
//
// A method in this file that returns a Client leaves its receiver as it is. The result shares the
// receiver's connections, and needs no Close of its own.
type conditions struct {
	// seen has the conditions by name, and none whose Tenant is 0. Copies of a client share the
	// map, so it is replaced and never changed.
	seen map[string]ops.Seen
	// skipsPreflight says that the caller has just asked all nodes, so the client's own guards need
	// not.
	skipsPreflight bool
	// shunned are the nodes to which no request may go. A preflight check still asks them.
	shunned []wire.NodeID
}

// seenOfChange returns the condition for a request that changes something. A request has room for
// only one, so it is zero if there are several (see ForName).
func (c *conditions) seenOfChange() ops.Seen {
	if len(c.seen) == 1 {
		for _, only := range c.seen {
			return only
		}
	}
	return ops.Seen{}
}

// SetSeen makes each of these names stand only for its tenant, in all later changes through c. No
// change may be under way. It is exported for flotilla's own packages.
func (c *Client) SetSeen(all ...ops.Seen) {
	c.conditions.seen = map[string]ops.Seen{}
	for _, s := range all {
		if s.Tenant != 0 {
			c.conditions.seen[s.Name] = s
		}
	}
}

// ForName returns the client for the requests about one of the keyspaces that c has seen. It is
// exported for flotilla's own packages.
func (c *Client) ForName(name string) *Client {
	copied := *c
	copied.SetSeen(c.conditions.seen[name])
	return &copied
}

// WithoutPreflight returns a client whose guards ask nobody, for a caller that has just made one
// preflight check for many requests. It is exported for flotilla's own packages.
func (c *Client) WithoutPreflight() *Client {
	copied := *c
	copied.conditions.skipsPreflight = true
	return &copied
}

// Shunning returns a client that sends its requests to none of nodes. A node that was given up may
// still run, and would answer for a cluster that has ended. It is exported for flotilla's own
// packages.
func (c *Client) Shunning(nodes []wire.NodeID) *Client {
	copied := *c
	copied.conditions.shunned = nodes
	return &copied
}
