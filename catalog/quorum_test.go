package catalog

import (
	"testing"

	"flotilla/raft/wire"
)

// Node 1 is the absent one in every case.
func TestWhetherAGroupKeepsItsQuorumWithoutANode(t *testing.T) {
	type ids = []wire.NodeID
	for _, c := range []struct {
		name            string
		voters, lost    ids
		down, removed   wire.NodeID
		wiped, departed bool
	}{
		{name: "no voter", voters: ids{2}, down: 2, wiped: true, departed: true},
		{name: "alone", voters: ids{1}, departed: true},
		{name: "alone and down", voters: ids{1}, down: 1},
		{name: "two", voters: ids{1, 2}, departed: true},
		{name: "two, the other down", voters: ids{1, 2}, down: 2},
		{name: "two, the other removed", voters: ids{1, 2}, removed: 2},
		{name: "three", voters: ids{1, 2, 3}, wiped: true, departed: true},
		{name: "three, itself down", voters: ids{1, 2, 3}, down: 1, wiped: true, departed: true},
		{name: "three, another down", voters: ids{1, 2, 3}, down: 2},
		{name: "three, another lost", voters: ids{1, 2, 3}, lost: ids{2}},
		{name: "four, another down", voters: ids{1, 2, 3, 4}, down: 2, departed: true},
		{name: "five, another down", voters: ids{1, 2, 3, 4, 5}, down: 2, wiped: true, departed: true},
		{name: "five, one down and one lost", voters: ids{1, 2, 3, 4, 5}, down: 2, lost: ids{3}},
	} {
		v := View{Topology: Topology{Nodes: []Node{{ID: c.removed, State: NodeRemoved}}}}
		g := Group{Members: wire.Membership{Voters: c.voters}, Lost: c.lost}
		alive := func(n wire.NodeID) bool { return n != c.down }
		wiped, departed := v.QuorumWithout(&g, 1, Wiped, alive), v.QuorumWithout(&g, 1, Departed, alive)
		if wiped != c.wiped || departed != c.departed {
			t.Errorf("%s: wiped %t, departed %t; want %t, %t", c.name, wiped, departed, c.wiped, c.departed)
		}
	}
}
