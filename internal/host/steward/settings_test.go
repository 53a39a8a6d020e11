package steward

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// fiveNodes has group 0 and a keyspace. Node n is in the zone "z" and n.
func fiveNodes() *catalog.View {
	v := &catalog.View{Upgraded: true, Settings: catalog.Settings{Replication: 3}}
	all := []wire.NodeID{1, 2, 3, 4, 5}
	for _, id := range all {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
			ID:    id,
			State: catalog.NodeActive,
			Zone:  "z" + id.String(),
		})
	}
	v.Groups = []catalog.Group{
		catalog.Group{Voters: all}.Founded(),
		catalog.Group{ID: 1, Name: "k", Voters: all[:3]}.Founded(),
	}
	return v
}

func TestNodeIsOverdueOnlyAfterAnUnbrokenAbsence(t *testing.T) {
	v, a := fiveNodes(), Absences{}
	v.Groups[0].Settings.ReplaceAfter = 60
	for _, step := range []struct {
		second        int
		down, overdue []wire.NodeID
	}{
		{0, []wire.NodeID{4, 5}, nil},
		{30, []wire.NodeID{5}, nil},
		{40, []wire.NodeID{4, 5}, nil},
		{60, []wire.NodeID{4, 5}, []wire.NodeID{5}},
		{70, []wire.NodeID{2, 3, 4, 5}, nil}, // this node is cut off
		{200, []wire.NodeID{2, 3, 4, 5}, nil},
		{201, []wire.NodeID{2}, nil},
		{261, []wire.NodeID{2}, []wire.NodeID{2}},
	} {
		c := a.Observe(
			v,
			func(n wire.NodeID) bool { return !slices.Contains(step.down, n) },
			time.Unix(int64(step.second), 0),
		)
		if !slices.Equal(c.Down, step.down) || !slices.Equal(c.Overdue, step.overdue) {
			t.Errorf("at second %d: %+v, want %v overdue", step.second, c, step.overdue)
		}
	}
}
