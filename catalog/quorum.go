package catalog

import (
	"slices"

	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
)

// Absence says how a voter goes missing. That determines of which set the other voters must be a
// majority.
//
// The two kinds differ on purpose. Take a group of two voters. One may depart: it helps to commit
// its own removal, and the other is then a majority of one. But neither may be wiped, because the
// other could never commit that removal alone.
type Absence uint8

const (
	// Wiped means that the voter loses its replica while it is a member. The others must be a
	// majority of all voters.
	Wiped Absence = iota
	// Departed means that the voter keeps its replica until a membership change has removed it. The
	// others must be a majority of the remaining voters. A sole voter may depart if it can vote,
	// because a successor is added first.
	Departed
)

// QuorumWithout reports whether g still has a quorum when node n is absent. A voter counts towards
// the quorum unless it was removed from the cluster, has lost its replica, or is not alive. If n is
// no voter, the answer is true.
//
// Replicas of the catalog use the answer to refuse commands when they apply them, and may run
// different releases. So for each group that a catalog can hold, the answer must never change
// between releases. A catalog holds no group in a joint configuration.
func (s *View) QuorumWithout(g *Group, n wire.NodeID, how Absence, alive func(wire.NodeID) bool) bool {
	if !g.Members.IsVoter(n) {
		return true
	}
	factsOf := func(x wire.NodeID) voters.Facts {
		if x == n && how == Wiped {
			return voters.Facts{Lost: true}
		}
		node, _ := s.Topology.Find(x)
		return voters.Facts{
			Removed: node.State == NodeRemoved,
			Lost:    slices.Contains(g.Lost, x),
			Down:    !alive(x),
		}
	}
	members := g.Members
	if how != Wiped {
		members.Voters = afterDeparture(members.Voters, n)
		members.Outgoing = afterDeparture(members.Outgoing, n)
	}
	return voters.CountMembers(&members, factsOf).HasQuorum()
}

// afterDeparture returns the voters that need a quorum for n to depart. A sole voter stays until it
// has added its successor.
func afterDeparture(ids []wire.NodeID, n wire.NodeID) []wire.NodeID {
	if len(ids) == 1 {
		return ids
	}
	return slices.DeleteFunc(slices.Clone(ids), func(x wire.NodeID) bool { return x == n })
}

// DecidesWithout reports whether g has a quorum without n's replica: it is QuorumWithout with
// Wiped. alive is not called for n.
func (s *View) DecidesWithout(g *Group, n wire.NodeID, alive func(wire.NodeID) bool) bool {
	return s.QuorumWithout(g, n, Wiped, alive)
}

// LostVoters counts the voters of g that were removed from the cluster, or have lost their replica.
func (s *View) LostVoters(g *Group) (lost int) {
	for _, id := range g.Members.Voters {
		if n, _ := s.Topology.Find(id); n.State == NodeRemoved || slices.Contains(g.Lost, id) {
			lost++
		}
	}
	return lost
}

// VotersDue returns a function that says how many voters a group needs in order not to be
// under-replicated. That is the replication factor, or the number of nodes in a smaller cluster. It
// is never less than the number of voters that placement wants for the group (g.Voters). Draining
// nodes count as nodes, although placement has stopped using them.
func (s *View) VotersDue() func(*Group) int {
	var nodes uint64
	for _, n := range s.Topology.Nodes {
		if n.State == NodeActive || n.State == NodeDraining {
			nodes++
		}
	}
	return func(g *Group) int {
		if g.ID == wire.MetadataGroup { // the replication factor does not apply to group 0
			return len(g.Voters)
		}
		return max(len(g.Voters), int(min(s.ReplicationOf(g), nodes)))
	}
}
