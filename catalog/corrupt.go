package catalog

import (
	"slices"

	"flotilla/raft/wire"
)

// ReplicaBroken is the command by which a node reports that its replica of the group ID is corrupt
// on disk and out of service. Generation identifies the node's data directory. Since is the index
// at which the replica joined the group (Group.SinceOf), and so identifies the replica. Therefore a
// late report cannot affect a newer replica on the same node. Result.Value is Since.
//
// The replica then counts as lost: the group removes the node, the node destroys the replica, and
// the group adds the node again. If the other voters are not a quorum, the outcome is
// RefusedQuorum, and the replica is kept so that its data can be salvaged.
//
// The other voters may be corrupt too, and not have reported it yet. So the outcome Done does not
// prove that there is a quorum. The node therefore keeps the replica until the group has really
// removed it.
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
		// The report is late. The replica is marked as lost already or was removed, or the node has
		// a newer replica.
		return Result{Unchanged, uint64(c.Since)}
	case !s.DecidesWithout(&g, c.Node, func(wire.NodeID) bool { return true }):
		// The other voters do not form a quorum. The function passed to DecidesWithout says which
		// nodes are alive. It counts all as alive, because a command must be deterministic, and so
		// cannot ask who is reachable.
		return Result{RefusedQuorum, uint64(c.Since)}
	}
	s.putGroup(g.withCorruptReplica(c.Node))
	return Result{Done, uint64(c.Since)}
}

// ReplaceNode is the command for a node that discards a partly readable disk with all its replicas,
// and rejoins with an empty one. Like AdmitNode, it registers the new data directory (Generation)
// in place of the old one (Old). But if some group has no quorum without the node, the outcome is
// RefusedQuorum.
type ReplaceNode struct{ AdmitNode }

// Append implements Change.
func (c ReplaceNode) Append(dst []byte) []byte { return appendChange(dst, kindReplaceNode, &c) }

func (c ReplaceNode) apply(s *pendingView, term wire.Term) Result {
	return c.applyIfQuorumsHold(s, s.View, term)
}

// applyIfQuorumsHold applies c, unless a group of protected has no quorum without the node.
func (c AdmitNode) applyIfQuorumsHold(s *pendingView, protected *View, term wire.Term) Result {
	// Check the quorums only if the command would really replace the registered disk: c.Old is the
	// registered generation, and c.Generation a new one. AdmitNode handles a repeated or outdated
	// command. A group that lists the node's replica as lost is skipped, because all releases must
	// decide alike. The proposer checks such a group if the replica is still on the disk.
	if n, _ := s.Topology.Find(c.ID); n.Generation == c.Old && c.Old != c.Generation {
		for g := range protected.Live() {
			if !slices.Contains(g.Lost, c.ID) && !s.DecidesWithout(g, c.ID, func(wire.NodeID) bool { return true }) {
				return Result{RefusedQuorum, uint64(g.ID)}
			}
		}
	}
	return c.apply(s, term)
}

// withCorruptReplica returns g with the replica of member n marked as lost. The node must destroy
// it before it can be added again.
func (g Group) withCorruptReplica(n wire.NodeID) Group {
	g = g.withLost(n)
	// Left lists the nodes that must delete their old replica. Each entry is a pair of the node and
	// the log index of the group's membership at that time. Add n, unless it is there already. The
	// index distinguishes this removal from a later one, which comes at a higher index. It must be
	// at least 1, because LeftAt returns 0 for a node that is not listed.
	if g.LeftAt(n) == 0 {
		g.Left = insertNodeIndex(g.Left, Since{n, max(g.Members.Index, 1)})
	}
	return g
}
