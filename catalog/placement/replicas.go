package placement

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Ended returns the commands that report that node self has destroyed its replicas of groups that
// removed it. here lists the replicas that it still has. Before proposing one, the caller must
// ensure that the removal is durable and no creation is running.
func Ended(v *catalog.View, self wire.NodeID, here []wire.GroupID) []catalog.ReplicaEnded {
	var out []catalog.ReplicaEnded
	n, _ := v.Topology.Find(self)
	for g := range v.Live() {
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
// Replicas follows the reported memberships, never the wanted ones. A replica is thus created only
// after the change that adds it is committed, and destroyed only after the change that removes it.
// That holds for a lost replica too, because only that change proves that the group has a majority
// without it.
//
// Group 0 is left alone, since bootstrap or joining creates it. A group that v does not know is
// left alone too, because a deleted group would have a tombstone.
func Replicas(v *catalog.View, self wire.NodeID, here []wire.GroupID) (create, destroy []wire.GroupID) {
	has := slices.Clone(here)
	slices.Sort(has)
	for i := range v.Groups {
		g := &v.Groups[i]
		if g.ID == wire.MetadataGroup {
			continue
		}
		hosted := g.Hosted(self)
		switch _, is := slices.BinarySearch(has, g.ID); {
		case hosted && !is:
			create = append(create, g.ID)
		case !hosted && is && !g.Members.Contains(self):
			destroy = append(destroy, g.ID)
		}
	}

	// A deleted group whose tombstone was garbage-collected has no row, so the loop above
	// misses it.
	for _, id := range has {
		if v.Swept(id) {
			destroy = append(destroy, id)
		}
	}
	slices.Sort(destroy)
	return create, destroy
}
