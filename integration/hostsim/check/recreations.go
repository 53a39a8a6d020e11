package check

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Recreations checks that a node that lost a replica gets a new one only after the group has
// removed it. Otherwise the group would still count on its forgotten votes and entries (ADR 0006).
// Memberships come from the logs, not from the catalog.
type Recreations struct {
	groups []groupMembers
}

// groupMembers is the state of one group.
type groupMembers struct {
	latest wire.Membership
	// lost lists the members that have lost their replica since they were added.
	lost []wire.NodeID
}

// MembershipApplied records a membership that took effect somewhere; that of index 0 is the
// group's origin.
func (c *Recreations) MembershipApplied(g wire.GroupID, m *wire.Membership) {
	k := at(&c.groups, g)
	if m.Index < k.latest.Index || len(k.latest.Voters) > 0 && m.Index == k.latest.Index {
		return
	}
	k.latest = *m
	k.lost = slices.DeleteFunc(k.lost, func(n wire.NodeID) bool { return !m.Contains(n) })
}

// Lost records that node's replica of g, if it had one, is gone.
func (c *Recreations) Lost(node wire.NodeID, g wire.GroupID) {
	if k := at(&c.groups, g); k.latest.Contains(node) && !k.hasLost(node) {
		k.lost = append(k.lost, node)
	}
}

// Made records that node makes a replica of g.
func (c *Recreations) Made(node wire.NodeID, g wire.GroupID) error {
	if at(&c.groups, g).hasLost(node) {
		return fmt.Errorf("node %d makes a replica of group %d, of which it has lost one since it became a member",
			node, g)
	}
	return nil // a node may learn of its membership after it has been removed again
}

func (k *groupMembers) hasLost(node wire.NodeID) bool {
	return slices.Contains(k.lost, node)
}
