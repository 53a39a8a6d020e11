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
		wiped := v.QuorumWithout(&g, 1, Wiped, alive)
		departed := v.QuorumWithout(&g, 1, Departed, alive)
		if wiped != c.wiped || departed != c.departed {
			t.Errorf("%s: wiped %t, departed %t; want %t, %t", c.name, wiped, departed, c.wiped, c.departed)
		}
	}
}

// Nodes of 0.3 apply the same commands, so another answer would make the catalogs differ. This
// tries all groups of up to five voters.
func TestQuorumWithoutAnswersAsVersion03Does(t *testing.T) {
	const down, lost, removed, bitsEach = 1, 2, 4, 3
	for size := 1; size <= 5; size++ {
		for all := range 1 << (bitsEach * size) {
			faults := func(n wire.NodeID) int { return all >> (bitsEach * (n - 1)) & (down | lost | removed) }
			v, g, others := View{}, Group{}, 0
			for n := wire.NodeID(1); int(n) <= size; n++ {
				g.Members.Voters = append(g.Members.Voters, n)
				if faults(n)&lost != 0 {
					g.Lost = append(g.Lost, n)
				}
				if faults(n)&removed != 0 {
					v.Topology.Nodes = append(v.Topology.Nodes, Node{ID: n, State: NodeRemoved})
				}
				if n != 1 && faults(n) == 0 {
					others++
				}
			}

			for how, want := range []bool{
				Wiped:    2*others > size,
				Departed: 2*others > size-1 || size == 1 && faults(1) == 0,
			} {
				got := v.QuorumWithout(&g, 1, Absence(how), func(n wire.NodeID) bool { return faults(n)&down == 0 })
				if got != want {
					t.Fatalf("%d voters with the faults %o, absence %d: %t", size, all, how, got)
				}
			}
		}
	}
}

func TestAJointConfigurationNeedsBothQuorums(t *testing.T) {
	g := Group{Members: wire.Membership{Voters: []wire.NodeID{3, 4, 5}, Outgoing: []wire.NodeID{1, 2, 3}}}
	for down, want := range map[wire.NodeID]bool{2: false, 4: true} {
		got := new(View).DecidesWithout(&g, 1, func(n wire.NodeID) bool { return n != down })
		if got != want {
			t.Errorf("without nodes 1 and %d: %t", down, got)
		}
	}
}
