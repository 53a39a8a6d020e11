package metrics

import (
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestShortGroups(t *testing.T) {
	view := func(third catalog.NodeState, voters ...wire.NodeID) *catalog.View {
		v := &catalog.View{}
		v.Settings.Replication = 3
		v.Topology.Nodes = []catalog.Node{
			{ID: 1, State: catalog.NodeActive}, {ID: 2, State: catalog.NodeActive}, {ID: 3, State: third},
		}
		v.Groups = []catalog.Group{catalog.Group{ID: 1, Voters: voters}.Founded()}
		return v
	}
	var s underReplicatedCache
	all, whole := []wire.NodeID{1, 2, 3}, view(catalog.NodeActive, 1, 2, 3)
	for _, c := range []struct {
		name    string
		view    *catalog.View
		reached []wire.NodeID
		want    int
	}{
		{"down", whole, all[:2], 1},
		{"back", whole, all, 0},
		{"removed by force, and still connected", view(catalog.NodeRemoved, 1, 2, 3), all, 1},
		{"drained", view(catalog.NodeDraining, 1, 2), all, 1},
		{"removed", view(catalog.NodeRemoved, 1, 2), all[:2], 0},
	} {
		if got := s.count(c.view, c.reached); got != c.want {
			t.Errorf("node 3 is %s: %d short, want %d", c.name, got, c.want)
		}
	}

	refused := []flotilla.GroupStatus{{ID: 1, Leader: 1, Refusing: []wire.NodeID{2}}}
	got := [3]int{
		countUnderReplicatedByFaults(whole, all, 1, refused),
		countUnderReplicatedByFaults(whole, all, 3, refused),
		countUnderReplicatedByFaults(whole, all[:2], 1, refused),
	}
	if got != [3]int{1, 0, 0} {
		t.Errorf("a refusal at the leader, at a former leader, and in a group that is short already: %v", got)
	}
}
