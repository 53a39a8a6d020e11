package bootstrap

import (
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// A node stops when most of the others say that it was removed, never for the report of one of
// several, of a non-member, or of one that was removed itself.
func TestRefusalsCountOnlyFromAMajority(t *testing.T) {
	five := &catalog.View{}
	for id := wire.NodeID(1); id <= 6; id++ {
		n := catalog.Node{ID: id, State: catalog.NodeListed}
		if id == 6 {
			n.State = catalog.NodeRemoved
		}
		five.Topology.Nodes = append(five.Topology.Nodes, n)
	}

	two := &catalog.View{}
	two.Topology.Nodes = five.Topology.Nodes[:2]
	withVoters := func(voters ...wire.NodeID) *catalog.View {
		meta := catalog.Group{ID: wire.MetadataGroup, Voters: voters}.Founded()
		return &catalog.View{Topology: five.Topology, Groups: []catalog.Group{meta}}
	}
	for _, c := range []struct {
		name string
		view *catalog.View
		by   []wire.NodeID
		want bool
	}{
		{"one of four", five, []wire.NodeID{2}, false},
		{"one of four, often", five, []wire.NodeID{2, 2, 2, 2}, false},
		{"half of four", five, []wire.NodeID{2, 3}, false},
		{"three of four", five, []wire.NodeID{2, 3, 4}, true},
		{"unknown nodes", five, []wire.NodeID{7, 8, 9, 10}, false},
		{"two and one that was removed", five, []wire.NodeID{2, 3, 6}, false},
		{"two of group 0's three voters", withVoters(1, 2, 3), []wire.NodeID{2, 3}, true},
		{"one of them and another", withVoters(1, 2, 3), []wire.NodeID{2, 4}, false},
		{"its only voter", withVoters(2), []wire.NodeID{2}, false},
		{"the only other one", two, []wire.NodeID{2}, true},
	} {
		var d Verdict
		got := false
		for _, by := range c.by {
			d.Note(by)
			got = d.Reached(1, c.view)
		}
		if got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}
