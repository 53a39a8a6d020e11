package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Broken returns the commands with which node self reports its replicas of the groups in corrupt.
// The catalog then lists such a replica as lost, and the group replaces it. So Broken skips a
// replica that is not hosted any more, which includes one that was reported already. It also skips
// group 0, which is repaired by replacing the whole disk (CanReplace).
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

// CanReplace returns a *QuorumError if some group would have no quorum after node n has emptied its
// disk. n stays a voter then, so the other living voters must be a majority of all (catalog.Wiped).
// A group in which n's replica is lost already has nothing more to lose. alive reports whether a
// node was heard lately.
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
