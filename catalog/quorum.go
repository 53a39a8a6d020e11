package catalog

import (
	"slices"

	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// Absence is the way in which a group is to do without one of its voters: the voter is either wiped
// or departs. The catalog uses it to check, before it allows either, that the group keeps its
// quorum. After a wipe, the other voters must be a majority of all voters. After a departure, they
// need only be a majority of those that remain.
//
// Take a group of two voters. One may depart: it helps to commit its own removal, and the other is
// then a majority of one. But neither may be wiped, because the other could never commit that
// removal alone.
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

// QuorumWithout reports whether g still has a quorum when node n is absent in the way that how
// says. It goes by the group's actual members (g.Members). A voter counts towards the quorum unless
// it was removed from the cluster, has lost its replica (g.Lost), or is not alive. If n is no
// voter, the answer is true.
//
// Each replica of the catalog uses the answer to decide whether to refuse a command when it applies
// it. The replicas may run different releases, and must all decide alike. So for each group that a
// catalog can hold, the answer must never change between releases. Groups in a joint configuration
// are exempt, because a catalog holds none.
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

// afterDeparture returns the voters among which a quorum is needed if n is to depart: ids without
// n. A sole voter is not taken out, because it stays until it has added its successor.
func afterDeparture(ids []wire.NodeID, n wire.NodeID) []wire.NodeID {
	if len(ids) == 1 {
		return ids
	}
	return slices.DeleteFunc(slices.Clone(ids), func(x wire.NodeID) bool { return x == n })
}

// DecidesWithout reports whether g has a quorum if n's replica is lost. It is short for
// QuorumWithout with Wiped. alive is not called for n.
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
// under-replicated. That is the group's replication factor, or the number of nodes if the cluster
// has fewer. It is never less than the number of voters that placement wants for the group
// (g.Voters). Draining nodes are counted, although placement has stopped using them. So with three
// nodes and a factor of 3, a group is still due three voters while one node is drained.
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
