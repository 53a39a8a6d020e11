package catalog

import (
	"slices"

	"flotilla/raft/wire"
)

// ReplicaBroken reports that Node's replica of a group is corrupt on disk and out of service.
// Generation identifies the data directory, and Since, the join index (Group.SinceOf), identifies
// the replica. So a late report cannot affect a newer replica on the same node.
//
// The replica then counts as lost: the group removes the node, the node destroys the replica, and
// the group adds the node again. If the other voters are not a quorum, the outcome is RefusedQuorum
// and the replica is kept for salvage.
//
// That check knows only of corruption that was reported earlier, so Done does not prove that there
// is a quorum. The node therefore keeps the replica until the group has removed it. Result.Value
// is Since.
type ReplicaBroken struct {
	ID         wire.GroupID
	Node       wire.NodeID
	Generation wire.Generation
	Since      wire.Index
}

// Append implements Change.
func (c ReplicaBroken) Append(dst []byte) []byte { return appendChange(dst, kindReplicaBroken, &c) }

func (c ReplicaBroken) apply(s *pendingView, _ wire.Term) Result {
	n, _ := s.Topology.Find(c.Node)
	i, found := s.searchGroup(c.ID)
	switch {
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case c.ID == wire.MetadataGroup:
		// A replica of group 0 is repaired by replacing the whole disk (ReplaceNode).
		return Result{RefusedInvalid, uint64(c.ID)}
	case n.Generation != c.Generation:
		return Result{RefusedGeneration, uint64(n.Generation)}
	}

	g := s.Groups[i]
	switch {
	case !g.Hosted(c.Node) || g.SinceOf(c.Node) != c.Since:
		// The report is late: it is about a replica that was already marked as lost.
		return Result{Unchanged, uint64(c.Since)}
	case !s.DecidesWithout(&g, c.Node, func(wire.NodeID) bool { return true }):
		// Count every other node as alive: a command must be deterministic, so it cannot ask who is
		// reachable.
		return Result{RefusedQuorum, uint64(c.Since)}
	}
	s.putGroup(g.withCorruptReplica(c.Node))
	return Result{Done, uint64(c.Since)}
}

// ReplaceNode is AdmitNode for a node that discards a partly readable disk with all its replicas.
// If some group has no quorum without the node, the outcome is RefusedQuorum.
type ReplaceNode struct{ AdmitNode }

// Append implements Change.
func (c ReplaceNode) Append(dst []byte) []byte { return appendChange(dst, kindReplaceNode, &c) }

func (c ReplaceNode) apply(s *pendingView, term wire.Term) Result {
	// Check the quorums only if the command would really replace the registered disk. AdmitNode
	// handles a repeated or outdated command.
	if n, _ := s.Topology.Find(c.ID); n.Generation == c.Old && c.Old != c.Generation {
		for g := range s.Live() {
			if !slices.Contains(g.Lost, c.ID) && !s.DecidesWithout(g, c.ID, func(wire.NodeID) bool { return true }) {
				return Result{RefusedQuorum, uint64(g.ID)}
			}
		}
	}
	return c.AdmitNode.apply(s, term)
}

// withCorruptReplica returns g with the replica of member n marked as lost. The node must destroy
// it before it can be added again.
func (g Group) withCorruptReplica(n wire.NodeID) Group {
	g = g.withLost(n)
	// Record the removal index, unless n has one. The index identifies this removal, because a node
	// that is added again is reported at a higher index. It is at least 1, because LeftAt returns 0
	// for a node that has not left.
	if g.LeftAt(n) == 0 {
		g.Left = insertNodeIndex(g.Left, Since{n, max(g.Members.Index, 1)})
	}
	return g
}
