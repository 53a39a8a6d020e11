package check

import (
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Placement checks where the replicas are once a simulated cluster has healed, that is, once the
// faults have ended and it has had time to recover. The catalog has two sets of nodes for each
// group: Voters and Learners are the wanted members, and Members are the actual ones. The
// rules are:
//
//   - Every group has its wanted members and the configured number of voters.
//   - All voters are active nodes, spread over the zones as evenly as possible.
//   - No node is still leaving.
//   - A node has a replica of a group if and only if it is a member.
type Placement struct{}

// Healed checks the catalog against the replicas of each running node. replicas has an entry for
// each such node, with the groups of which it has a replica.
func (Placement) Healed(v *catalog.View, replicas map[wire.NodeID][]wire.GroupID) error {
	var active []wire.NodeID
	for _, n := range v.Topology.Nodes {
		switch n.State {
		case catalog.NodeLeaving:
			return fmt.Errorf("node %d is leaving still", n.ID)
		case catalog.NodeActive:
			active = append(active, n.ID)
		}
	}

	for i := range v.Groups {
		g := &v.Groups[i]
		if err := checkGroup(v, g, active); err != nil {
			return err
		}
		if err := checkReplicas(v, g, replicas); err != nil {
			return err
		}
	}
	return nil
}

// checkReplicas checks that each running node has a replica of g exactly if it is a member.
func checkReplicas(v *catalog.View, g *catalog.Group, replicas map[wire.NodeID][]wire.GroupID) error {
	for _, n := range v.Topology.Nodes {
		groups, running := replicas[n.ID]
		if !running {
			continue
		}
		has := slices.Contains(groups, g.ID)
		member := !g.Deleted && g.Members.Contains(n.ID)
		if g.ID == wire.MetadataGroup && !member {
			// Replicas of group 0 are never deleted, so a former member may still have one.
			continue
		}
		if has != member {
			return fmt.Errorf("node %d has a replica of group %d: %t, is a member: %t", n.ID, g.ID, has, member)
		}
	}
	return nil
}

// checkGroup checks that g has exactly the members that the catalog wants (Settled), and that those
// follow the rules of Placement. g.Left lists former members that still hold their old replica, and
// must be empty. active are the cluster's active nodes.
func checkGroup(v *catalog.View, g *catalog.Group, active []wire.NodeID) error {
	if g.Deleted {
		return nil
	}
	if !g.Settled() || len(g.Left) > 0 {
		return fmt.Errorf("group %d is wanted on %v and %v and has %v and %v, lost %v, left %v",
			g.ID, g.Voters, g.Learners, g.Members.Voters, g.Members.Learners, g.Lost, g.Left)
	}
	if len(active) == 0 {
		return nil // there is no node on which to place the group
	}

	for _, n := range g.Voters {
		if !slices.Contains(active, n) {
			return fmt.Errorf("group %d is on node %d, which is to have nothing", g.ID, n)
		}
	}

	// Replication is the configured number of voters. It does not apply to group 0.
	want := min(int(v.Settings.Replication), len(active))
	if g.ID != wire.MetadataGroup && len(g.Voters) != want {
		return fmt.Errorf("group %d has %d voters, is to have %d", g.ID, len(g.Voters), want)
	}

	// Check that no better spread exists. For example, if two of three voters share a zone, it must
	// be impossible to choose three active nodes with at most one from each zone.
	largest := maxInOneZone(v, g.Voters)
	if largest > 1 && countWithinZoneLimit(v, active, largest-1) >= len(g.Voters) {
		return fmt.Errorf("group %d has %d of its voters %v in one zone, and could have fewer", g.ID, largest, g.Voters)
	}

	for _, n := range active {
		if g.ID == wire.MetadataGroup && !g.Members.Contains(n) {
			return fmt.Errorf("node %d is no member of group 0", n)
		}
	}
	return nil
}

// countWithinZoneLimit returns how many of the nodes can be chosen with at most perZone from each
// zone. A node without a zone counts as a zone of its own.
func countWithinZoneLimit(v *catalog.View, nodes []wire.NodeID, perZone int) (count int) {
	perZoneCount := map[string]int{}
	for _, id := range nodes {
		n, _ := v.Topology.Find(id)
		perZoneCount[n.Zone]++
		if n.Zone == "" || perZoneCount[n.Zone] <= perZone {
			count++
		}
	}
	return count
}

// maxInOneZone returns the largest number of the nodes that share a zone, and at least 1.
func maxInOneZone(v *catalog.View, nodes []wire.NodeID) int {
	largest := 1
	for countWithinZoneLimit(v, nodes, largest) < len(nodes) {
		largest++
	}
	return largest
}
