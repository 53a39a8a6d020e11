package steward

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// ledFromAfar returns what node 1 sees while it leads a group from outside the leader zone. Nodes 3
// to 5 are in that zone, and node 3, the preferred leader, is down.
func ledFromAfar(id wire.GroupID) *Observation {
	g := catalog.Group{ID: id, Voters: []wire.NodeID{1, 2, 3, 4, 5}, Leader: 3}.Founded()
	meta := catalog.Group{Settings: catalog.GroupSettings{LeaderZones: []string{"near"}}}
	v := &catalog.View{Groups: []catalog.Group{meta, g}}
	for i, zone := range []string{"far", "far", "near", "near", "near"} {
		node := catalog.Node{ID: wire.NodeID(i + 1), State: catalog.NodeActive, Zone: zone}
		v.Topology.Nodes = append(v.Topology.Nodes, node)
	}
	return &Observation{
		Self:     1,
		View:     v,
		Replicas: []Replica{{Group: id, Leads: true, Settled: true, Members: g.Members}},
		Alive:    allBut(3),
	}
}

func allBut(down ...wire.NodeID) func(wire.NodeID) bool {
	return func(n wire.NodeID) bool { return !slices.Contains(down, n) }
}

// nextLeader returns the node to which d hands a leadership, or NoNode.
func nextLeader(d Decision) wire.NodeID {
	for _, task := range d.Tasks {
		if transfer, ok := task.Actions[0].(Transfer); ok {
			return transfer.To
		}
	}
	return wire.NoNode
}

func TestLeaderReturnsToItsZonesWithoutThePreferredNode(t *testing.T) {
	for _, c := range []struct {
		name       string
		change     func(*Observation)
		want       wire.NodeID
		looksAgain bool
	}{
		{"it is down", func(*Observation) {}, 4, true},
		{"it is back", func(o *Observation) { o.Alive = allBut() }, 3, true},
		{"it keeps failing", func(o *Observation) {
			o.Alive = allBut()
			o.Conditions.Unsteady = []wire.NodeID{3}
		}, 4, true},
		{"its disk is slow", func(o *Observation) {
			o.Alive = allBut()
			o.Replicas[0].Unfit = []wire.NodeID{3}
		}, 4, true},
		{"another is draining", func(o *Observation) {
			o.View.Topology.Nodes[3].State = catalog.NodeDraining
		}, 5, true},
		{"the leader is draining", func(o *Observation) {
			o.View.Topology.Nodes[0].State = catalog.NodeDraining
		}, 4, true},
		{"the others are behind", func(o *Observation) { o.Replicas[0].Behind = []wire.NodeID{4, 5} }, 0, true},
		{"the leader is new", func(o *Observation) { o.Replicas[0].Settled = false }, 0, true},
		{"the zone is down", func(o *Observation) { o.Alive = allBut(3, 4, 5) }, 0, false},
		{"the leader is in the zone", func(o *Observation) { o.Self = 5 }, 0, false},
		{"no zones are set", func(o *Observation) { o.View.Groups[0].Settings.LeaderZones = nil }, 0, false},
		{"the group has its own zones", func(o *Observation) {
			o.View.Groups[1].Settings.LeaderZones = []string{"far"}
		}, 0, false},
		{"the leader is the preferred one", func(o *Observation) {
			o.View.Groups[1].Leader = 1
			o.Replicas[0].Unfit = []wire.NodeID{1}
		}, 0, false},
	} {
		o := ledFromAfar(2)
		c.change(o)
		d := Decide(o)
		if got := nextLeader(d); got != c.want {
			t.Errorf("%s: hands over to node %d, want %d", c.name, got, c.want)
		}
		if got := slices.Contains(d.Waiting, 2); got != c.looksAgain {
			t.Errorf("%s: looks again: %t", c.name, got)
		}
	}
}

// The planner deals the groups out in rotation, so those of one node have ids at regular steps.
func TestLeadersThatReturnAreSpread(t *testing.T) {
	leads := map[wire.NodeID]int{}
	for i := range wire.GroupID(100) {
		o := ledFromAfar(1 + 4*i)
		leads[nextLeader(Decide(o))]++
	}
	if leads[4] < 35 || leads[5] < 35 {
		t.Errorf("leaderships by node: %v", leads)
	}
}
