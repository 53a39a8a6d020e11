package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Broken returns the commands that report the corrupt replicas of node self. It skips those already
// reported. It also skips group 0, which is repaired by replacing the whole disk (CanReplace).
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
// disk (see catalog.Wiped). alive reports whether a node was heard lately.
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
