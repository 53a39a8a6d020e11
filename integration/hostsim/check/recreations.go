package check

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Recreations checks that a node that has lost its replica of a group gets a new one only after the
// group has removed the node from its members. Otherwise the group would still count on the votes
// and entries that the node has forgotten (internal/host/steward/DESIGN.md#automatic-membership).
// The memberships come from the groups' logs, not from the catalog.
type Recreations struct {
	groups []groupMembers
}

// groupMembers is the state of one group.
type groupMembers struct {
	latest wire.Membership
	// lost lists the members that have lost their replica since they were added.
	lost []wire.NodeID
}

// MembershipApplied records a membership that took effect on some node. The membership of index 0
// is the one with which the group was created.
func (c *Recreations) MembershipApplied(g wire.GroupID, m *wire.Membership) {
	// at returns the element for g, and extends the slice if needed.
	group := at(&c.groups, g)
	// Every replica reports each membership, so ignore one that is not newer than the latest.
	isFirstReport := len(group.latest.Voters) == 0
	isOlder := m.Index < group.latest.Index
	isRepeated := !isFirstReport && m.Index == group.latest.Index
	if isOlder || isRepeated {
		return
	}
	group.latest = *m
	// A node that the group has removed may get a replica again.
	group.lost = slices.DeleteFunc(group.lost, func(n wire.NodeID) bool { return !m.Contains(n) })
}

// Lost records that node's replica of g, if it had one, is gone.
func (c *Recreations) Lost(node wire.NodeID, g wire.GroupID) {
	if group := at(&c.groups, g); group.latest.Contains(node) && !group.hasLost(node) {
		group.lost = append(group.lost, node)
	}
}

// Made checks a new replica of g at node. It returns an error if the node has lost an earlier
// replica, and the group has not removed the node since.
func (c *Recreations) Made(node wire.NodeID, g wire.GroupID) error {
	if at(&c.groups, g).hasLost(node) {
		return fmt.Errorf("node %d makes a replica of group %d, of which it has lost one since it became a member",
			node, g)
	}
	return nil // it need not be a member: it may have been removed again meanwhile
}

func (k *groupMembers) hasLost(node wire.NodeID) bool {
	return slices.Contains(k.lost, node)
}
