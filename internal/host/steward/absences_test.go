package steward

import (
	"slices"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// outageObserver returns a function that observes five nodes at a given second. Nodes 2 and 3 are
// not replaced while both are down.
func outageObserver() func(second int64, down ...wire.NodeID) placement.Conditions {
	v, a := fiveNodes(), Absences{}
	v.Groups[0].Settings.ReplaceAfter = 100
	return func(second int64, down ...wire.NodeID) placement.Conditions {
		return a.Observe(v, func(n wire.NodeID) bool { return !slices.Contains(down, n) }, time.Unix(second, 0))
	}
}

func TestFirstNodeBackDoesNotGetItsNeighboursReplicas(t *testing.T) {
	at := outageObserver()
	at(0, 2, 3)
	if c := at(60, 2, 3); len(c.Absent) != 2 || len(c.Overdue) > 0 {
		t.Errorf("group 0 does not come first: %+v", c)
	}
	for _, second := range []int64{1000, 1099} {
		c := at(second, 3)
		if len(c.Overdue) > 0 || len(c.Absent) != 1 || !slices.Equal(c.Early, []wire.NodeID{2}) {
			t.Errorf("node 2 is back since second 1000, and at %d: %+v", second, c)
		}
	}
	if c := at(1100, 3); len(c.Overdue) != 1 || len(c.Early) > 0 {
		t.Errorf("the neighbour stays away: %+v", c)
	}
}

func TestCrashLoopDoesNotDelayReplacingADeadNeighbour(t *testing.T) {
	at := outageObserver()
	for second := int64(0); second < 120; second += 10 {
		at(second, 2, 3)
		at(second+1, 3)
	}
	if c := at(120, 3); len(c.Overdue) != 1 {
		t.Errorf("%+v", c)
	}
}

func TestRestartedNodeRegainsItsLeaderships(t *testing.T) {
	type peers = map[wire.NodeID]wire.Incarnation
	g := catalog.Group{ID: 1, Voters: []wire.NodeID{1, 2, 3}, Leader: 2}.Founded()
	o := Observation{
		Self: 1, View: &catalog.View{Groups: []catalog.Group{g}}, Alive: func(wire.NodeID) bool { return true },
		Replicas: []Replica{{Group: 1, Leads: true, Settled: true, Members: g.Members}},
	}
	var s Steward
	for _, step := range []struct {
		why             string
		second          int64
		connected       peers
		leads, flapping bool
	}{
		{"the first start", 0, peers{2: 1, 3: 1}, true, false},
		{"one restart", 10, peers{2: 2, 3: 1}, true, false},
		{"", 11, peers{}, false, false},
		{"this node was cut off", 12, peers{2: 2, 3: 1}, true, false},
		{"a second restart", 20, peers{2: 3, 3: 1}, false, false},
		{"half a minute later", 50, peers{2: 3, 3: 1}, true, false},
		{"", 59, peers{3: 1}, false, false},
		{"a lost connection", 60, peers{2: 3, 3: 1}, false, true},
		{"the time has doubled", 119, peers{2: 3, 3: 1}, false, true},
		{"ten minutes later", 660, peers{2: 3, 3: 1}, true, false},
		{"a restart with a clean record", 670, peers{2: 4, 3: 1}, true, false},
	} {
		o.Conditions.Unsteady = s.probation.observe(step.connected, time.Second, time.Unix(step.second, 0))
		if step.connected[2] == 0 {
			continue
		}
		tasks := Decide(&o).Tasks
		if (len(tasks) > 0) != step.leads || (len(s.Flapping()) > 0) != step.flapping {
			t.Errorf("%s: tasks %+v, flapping %v", step.why, tasks, s.Flapping())
		}
	}
}
