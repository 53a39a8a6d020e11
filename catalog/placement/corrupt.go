package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Broken returns the commands with which the node self reports its damaged replicas to the catalog.
// corrupt lists the groups of those replicas. The catalog lists a reported replica as lost, and the
// group then replaces it.
//
// Broken reports a replica only if self is a member of the group and the replica is not listed as
// lost yet (Hosted). So none is reported twice. It also skips group 0, which is repaired by
// replacing the whole disk (see CanReplace).
func Broken(v *catalog.View, self wire.NodeID, corrupt []wire.GroupID) []catalog.ReplicaBroken {
	var out []catalog.ReplicaBroken
	n, _ := v.Topology.Find(self)
	for _, id := range corrupt {
		g, found := v.FindGroup(id)
		if found && id != wire.MetadataGroup && g.Hosted(self) {
			out = append(out, catalog.ReplicaBroken{
				ID:         id,
				Node:       self,
				Generation: n.Generation,
				Since:      g.SinceOf(self),
			})
		}
	}
	return out
}

// CanReplace checks whether node n may replace its disk with an empty one. It returns a
// *QuorumError if some group would then have no quorum. alive reports whether a node was heard
// lately.
//
// The node loses its replicas but still counts as a voter, which is the case that catalog.Wiped
// stands for. So the other living voters must be a majority of all voters: of three voters, both
// others must be alive. A group that lists n's replica as lost is not checked, as in
// catalog.ReplaceNode. The caller must check it if the replica is still on the disk (Group.Left).
func CanReplace(v *catalog.View, n wire.NodeID, alive func(wire.NodeID) bool) error {
	var endangered []wire.GroupID
	for g := range v.Live() {
		if !slices.Contains(g.Lost, n) && !v.QuorumWithout(g, n, catalog.Wiped, alive) {
			endangered = append(endangered, g.ID)
		}
	}
	if len(endangered) > 0 {
		return &QuorumError{Node: n, Groups: endangered}
	}
	return nil
}
