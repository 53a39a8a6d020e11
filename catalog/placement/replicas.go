package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Ended returns the commands with which node self reports that it has destroyed its replicas of the
// groups that have removed it. Such a group cannot add the node again before that report. here
// lists the replicas that the node still has.
//
// Before proposing a command, the caller must ensure that the replica's removal is durable, and
// that the replica is not being created again.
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

// Replicas decides which replicas node self must create and destroy, in order of id. here lists the
// replicas that it has.
//
// The catalog has for each group the wanted members, and the actual ones that the group has
// reported (Members). Replicas follows only the reported ones. A replica is thus created only after
// the change that adds it is committed, and destroyed only after the change that removes it. That
// also holds for a replica that the catalog lists as lost, because only that change proves that the
// group has a majority without it.
//
// Group 0 is left alone, since bootstrap or joining creates it. A group that v does not know is
// left alone too. It cannot have been deleted, because a deleted group leaves a tombstone, a row
// that says so.
func Replicas(v *catalog.View, self wire.NodeID, here []wire.GroupID) (create, destroy []wire.GroupID) {
	has := slices.Clone(here)
	slices.Sort(has)
	for i := range v.Groups {
		g := &v.Groups[i]
		if g.ID == wire.MetadataGroup {
			continue
		}
		// hosted says that the node is a member and that its replica is not lost. So a lost replica
		// of a member is neither created nor destroyed.
		hosted := g.Hosted(self)
		switch _, exists := slices.BinarySearch(has, g.ID); {
		case hosted && !exists:
			create = append(create, g.ID)
		case !hosted && exists && !g.Members.Contains(self):
			destroy = append(destroy, g.ID)
		}
	}

	// Tombstones are garbage-collected in the end, and the loop above misses such a group. Swept
	// recognizes it by its id.
	for _, id := range has {
		if v.Swept(id) {
			destroy = append(destroy, id)
		}
	}
	slices.Sort(destroy)
	return create, destroy
}
