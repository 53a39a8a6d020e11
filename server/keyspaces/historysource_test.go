package keyspaces

import (
	"slices"
	"testing"

	"flotilla"
	"flotilla/catalog"
)

func TestMembersOfTheOwnZoneAreAskedFirst(t *testing.T) {
	type ids = []flotilla.NodeID
	v := &catalog.View{
		Groups: []catalog.Group{
			catalog.Group{ID: 3, Voters: ids{1, 3, 5}}.Founded(),
			catalog.Group{ID: 4, Voters: ids{1, 3, 5}}.Founded(),
		},
	}
	for i, zone := range []string{"a", "a", "b", "b", "", ""} {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{ID: flotilla.NodeID(i + 1), Zone: zone})
	}

	for _, c := range []struct {
		group  flotilla.GroupID
		self   flotilla.NodeID
		want   ids
		inZone int
	}{
		{3, 4, ids{3, 1, 5}, 1},
		{4, 2, ids{1, 3, 5}, 1},
		{3, 6, ids{1, 3, 5}, 0},
		{4, 6, ids{3, 5, 1}, 0},
		{4, 3, ids{1, 5}, 0},
	} {
		if got, inZone := otherMembers(v, c.group, c.self); !slices.Equal(got, c.want) || inZone != c.inZone {
			t.Errorf("for group %d, node %d asks %v, of which %d are near", c.group, c.self, got, inZone)
		}
	}
}
