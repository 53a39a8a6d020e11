package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Ended returns the commands with which the node self reports that it has destroyed replicas. here
// lists the replicas that the node still has.
//
// When a group removes a node, the catalog notes that the node has left. The node then destroys its
// replica, and reports that with a catalog.ReplicaEnded. Until that report, the group cannot add
// the node again.
//
// Before proposing such a command, the caller must ensure that the replica's removal is durable,
// and that the replica is not being created again.
func Ended(v *catalog.View, self wire.NodeID, here []wire.GroupID) []catalog.ReplicaEnded {
	var out []catalog.ReplicaEnded
	n, _ := v.Topology.Find(self)
	for g := range v.Live() {
		// at is the log index of the change that removed the node, or 0 if no report is due.
		if at := g.LeftAt(self); at != 0 && !slices.Contains(here, g.ID) {
			out = append(out, catalog.ReplicaEnded{
				ID:         g.ID,
				Node:       self,
				Generation: n.Generation,
				Index:      at,
			})
		}
	}
	return out
}

// Replicas returns the groups whose replicas the node self must create, and those whose replicas it
// must destroy. Both lists are sorted. here lists the replicas that the node has.
//
// For each group, the catalog v has the members that are wanted, and the actual members as the
// group has reported them (Members). Replicas goes only by the actual ones. So a replica is created
// only after the group has committed the change that adds it, and destroyed only after the change
// that removes it. Even a replica that the catalog lists as lost is kept until then, because only
// that change proves that the group has a majority without it.
//
// Group 0 is left alone, since its replica is created by the bootstrap or the join. A group that v
// has never heard of is left alone too. It cannot have been deleted, because v recognizes every
// deleted group: first by a tombstone, a row that marks it as deleted, and later by View.Swept.
func Replicas(v *catalog.View, self wire.NodeID, here []wire.GroupID) (create, destroy []wire.GroupID) {
	has := slices.Clone(here)
	slices.Sort(has)
	for i := range v.Groups {
		g := &v.Groups[i]
		if g.ID == wire.MetadataGroup {
			continue
		}
		// hosted says that the node is a member and that its replica is not lost. If the node is a
		// member whose replica is lost, neither case below applies.
		hosted := g.Hosted(self)
		switch _, exists := slices.BinarySearch(has, g.ID); {
		case hosted && !exists:
			create = append(create, g.ID)
		case !hosted && exists && !g.Members.Contains(self):
			destroy = append(destroy, g.ID)
		}
	}

	// Tombstones are eventually garbage-collected, so the loop above may miss a deleted group.
	// Swept recognizes the id of such a group.
	for _, id := range has {
		if v.Swept(id) {
			destroy = append(destroy, id)
		}
	}
	slices.Sort(destroy)
	return create, destroy
}
