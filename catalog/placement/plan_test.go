package placement_test

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/raft/wire"
)

// noConditions plans for a cluster in which no node is down or full.
var noConditions placement.Conditions

// lost is g after the disks of nodes are gone.
func lost(g catalog.Group, nodes ...wire.NodeID) catalog.Group {
	g.Lost = nodes
	return g
}

// What is wanted, rule by rule.
func TestPlan(t *testing.T) {
	for _, test := range []struct {
		name string
		v    *catalog.View
		want string
	}{
		{"content", clusterOf(3, "1a 2a 3a", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1, 2, 3})), ""},
		{"just bootstrapped", clusterOf(2, "1l 2l 3l", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1, 2})), ""},
		{"bootstrapped with six", clusterOf(1, "1l 2l 3l 4l 5l 6l", group(0, 0, ids{1, 2, 3, 4, 5}, 6), group(1, 6, ids{6})), ""},
		{"unborn", &catalog.View{}, ""},
		{"nobody is eligible", clusterOf(1, "1d 2v 3r", group(0, 0, ids{1, 2}), group(1, 3, ids{3})), ""},

		{"a node joins", clusterOf(1, "1a 2a", group(0, 0, ids{1}), group(1, 1, ids{1})), "0: 1 2 @10"},
		{"the sixth follows", clusterOf(1, "1a 2a 3a 4a 5a 6a", group(0, 0, ids{1, 2, 3, 4, 5})), "0: 1 2 3 4 5 + 6 @10"},
		{"voters stay, whatever their ids", clusterOf(1, "1a 2a 3a 4a 5a 6a", group(0, 0, ids{2, 3, 4, 5, 6})), "0: 2 3 4 5 6 + 1 @10"},
		{"an announced node is nobody", clusterOf(3, "1a 2l", group(0, 0, ids{1}), group(1, 1, ids{1})), ""},
		{"draining and leaving follow group 0", clusterOf(1, "1a 2d 3v 4r", group(0, 2, ids{1, 2, 3, 4}), group(1, 1, ids{1})), "0: 1 + 2 3 @10"},
		{"leaving ones stay in group 0 to the last", clusterOf(1, "1a 2v", group(0, 1, ids{1}, 2), moving(1, 1, ids{1}, wire.Membership{Index: 5, Voters: ids{1, 2}})), ""},
		{"group 0 keeps its leader", clusterOf(1, "1a 2a 3d", group(0, 2, ids{1, 2, 3})), "0: 1 2 + 3 by 2 @10"},
		{
			"a node joins while group 0 moves: a learner for the time being",
			clusterOf(1, "1a 2a 3a", moving(0, 0, ids{1, 2}, wire.Membership{
				Index:    4,
				Voters:   ids{1},
				Learners: ids{2},
			})),
			"0: 1 2 + 3 @10",
		},
		{
			"a voter of group 0 goes while it moves",
			clusterOf(1, "1a 2d 3a", moving(0, 0, ids{1, 2}, wire.Membership{
				Index:    4,
				Voters:   ids{1},
				Learners: ids{2},
			})),
			"0: 1 3 + 2 @10",
		},

		{"grow", clusterOf(3, "1a 2a 3a", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1})), "1: 1 2 3 by 1 @10"},
		{"shrink to the replication factor", clusterOf(2, "1a 2a 3a", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1, 2, 3})), "1: 1 2 by 1 @10"},
		{"learners of data groups stay", clusterOf(1, "1a 2a", group(0, 0, ids{1, 2}), group(1, 1, ids{1}, 2)), ""},
		{"drain", clusterOf(2, "1a 2d 3a", group(0, 0, ids{1, 3}, 2), group(1, 2, ids{1, 2})), "1: 1 3 by 1 @10"},
		{"drain without replacement", clusterOf(3, "1a 2a 3d", group(0, 0, ids{1, 2}, 3), group(1, 3, ids{1, 2, 3})), "1: 1 2 by 1 @10"},
		{"leave", clusterOf(1, "1a 2v", group(0, 0, ids{1}, 2), group(1, 2, ids{2})), "1: 1 by 1 @10"},
		{"removed by force", clusterOf(2, "1a 2r 3a", group(0, 0, ids{1, 3}), group(1, 1, ids{1, 2})), "1: 1 3 by 1 @10"},
		{"deleted groups need nothing", clusterOf(2, "1a 2a", group(0, 0, ids{1, 2}), catalog.Group{ID: 1, Deleted: true}), ""},
		{
			"fill by the least loaded",
			clusterOf(
				2,
				"1a 2a 3a 4d",
				group(0, 0, ids{1, 2, 3}, 4),
				group(1, 1, ids{1, 2}),
				group(2, 2, ids{2, 3}),
				group(3, 3, ids{3, 4}),
				group(4, 1, ids{1, 4}),
			),
			"3: 1 3 by 3 @10; 4: 1 2 by 1 @11",
		},

		{"spread", clusterOf(1, "1a 2a", group(0, 0, ids{1, 2}), group(1, 1, ids{1}), group(2, 1, ids{1})), "1: 2 by 2 @10"},
		{"rather a follower", clusterOf(2, "1a 2a 3a", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1, 2}), group(2, 2, ids{1, 2}), group(3, 1, ids{1, 2})), "2: 2 3 by 2 @10; 1: 1 3 by 3 @11"},
		{"no swap", clusterOf(1, "1a 2a 3a", group(0, 0, ids{1, 2, 3}), group(1, 1, ids{1}), group(2, 2, ids{2})), ""},
		{
			"a group in motion is left alone",
			clusterOf(
				1,
				"1a 2a 3a",
				group(0, 0, ids{1, 2, 3}),
				moving(1, 1, ids{1}, wire.Membership{Index: 5, Voters: ids{1, 2}}),
				lost(group(2, 1, ids{1}), 1),
			),
			"",
		},
		{
			"but for one on its way to who has gone",
			clusterOf(
				1,
				"1a 2a 3d",
				group(0, 0, ids{1, 2}, 3),
				moving(1, 3, ids{3}, wire.Membership{Index: 5, Voters: ids{1}, Learners: ids{3}}),
			),
			"1: 1 by 1 @10",
		},

		{"leaders", clusterOf(2, "1a 2a", group(0, 0, ids{1, 2}), group(1, 0, ids{1, 2}), group(2, 0, ids{1, 2})), "1: 1 2 by 1 @10; 2: 1 2 by 2 @11"},
		{"leaders stay", clusterOf(2, "1a 2a", group(0, 0, ids{1, 2}), group(1, 2, ids{1, 2})), ""},
		{"leaders spread", clusterOf(2, "1a 2a", group(0, 0, ids{1, 2}), group(1, 2, ids{1, 2}), group(2, 2, ids{1, 2})), "1: 1 2 by 1 @10"},

		{"left but for group 0", clusterOf(1, "1a 2v", group(0, 0, ids{1}, 2), group(1, 1, ids{1})), "0: 1 @10"},
		{"on the way out of group 0", clusterOf(1, "1a 2v", moving(0, 0, ids{1}, wire.Membership{Index: 3, Voters: ids{1}, Learners: ids{2}}), group(1, 1, ids{1})), ""},
		{"left", clusterOf(1, "1a 2v", group(0, 0, ids{1}), group(1, 1, ids{1})), "node 2 removed @10"},
		{"out of group 0, and added to another once more", clusterOf(1, "1a 2v", group(0, 0, ids{1}), moving(1, 1, ids{1}, wire.Membership{Index: 5, Voters: ids{1}, Learners: ids{2}})), ""},
		{"came back before it had left", clusterOf(1, "1a 2a", group(0, 0, ids{1}), group(1, 1, ids{1})), "0: 1 2 @10"},
		{"left and forgotten", clusterOf(1, "1a 2r", group(0, 0, ids{1}, 2), group(1, 1, ids{1})), "0: 1 @10"},
		{"still a member", clusterOf(1, "1a 2v", group(0, 0, ids{1}, 2), moving(1, 1, ids{1}, wire.Membership{Index: 5, Voters: ids{1}, Learners: ids{2}})), ""},
		{"still voting in group 0", clusterOf(1, "1a 2v", func() catalog.Group {
			g := group(0, 0, ids{1}, 2)
			g.Members = wire.Membership{Index: 3, Voters: ids{1, 2}}
			return g
		}()), ""},
		{"draining is no leaving", clusterOf(1, "1a 2d", group(0, 0, ids{1}, 2), group(1, 1, ids{1})), ""},
	} {
		t.Run(test.name, func(t *testing.T) {
			plan := noConditions.Plan(test.v)
			if got := formatChanges(plan); got != test.want {
				t.Errorf("%s\nwant %s", got, test.want)
			}
			for _, c := range plan {
				if _, err := catalog.Encode(c); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// drainingCluster is a cluster of two, a draining node, and n groups that it has to give up.
func drainingCluster(n int) *catalog.View {
	v := clusterOf(1, "1a 2a 3d", group(0, 0, ids{1, 2}, 3))
	for i := range n {
		v.Groups = append(v.Groups, group(wire.GroupID(i+1), 3, ids{3}))
	}
	return v
}

func placeCommands(plan []catalog.Change) (out []catalog.PlaceGroup) {
	for _, c := range plan {
		if p, ok := c.(catalog.PlaceGroup); ok {
			out = append(out, p)
		}
	}
	return out
}

// What planning sets in motion is bounded, with a place left for group 0, and what moves
// already counts.
func TestMotionIsBounded(t *testing.T) {
	v := drainingCluster(100)
	if got := len(placeCommands(noConditions.Plan(v))); got != 7 {
		t.Errorf("%d groups set in motion after convergence", got)
	}

	for i := range 5 {
		v.Groups[10+i].Members = wire.Membership{Index: 9, Voters: ids{3}, Learners: ids{1}}
		v.Groups[10+i].Voters = ids{1}
		v.Groups[10+i].Leader = 1
	}
	if got := len(placeCommands(noConditions.Plan(v))); got != 2 {
		t.Errorf("%d groups set in motion while five move", got)
	}

	for i := range 70 { // moving to where nobody is any more
		v.Groups[10+i].Members = wire.Membership{Index: 9, Voters: ids{1}}
		v.Groups[10+i].Voters = ids{3}
		v.Groups[10+i].Leader = 3
	}

	v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
		ID:         4,
		Addr:       "n:4",
		Generation: 4,
		State:      catalog.NodeActive,
	})
	plan := noConditions.Plan(v)
	if got := placeCommands(plan); len(plan) != 64 || got[0].ID != 0 {
		t.Errorf("%d changes, the first of group %d", len(plan), got[0].ID)
	}

	for _, p := range placeCommands(plan)[1:] {
		if g, _ := v.FindGroup(p.ID); g.Settled() {
			t.Errorf("group %d set in motion beside 70 others", p.ID)
		}
	}
}

// The worst first: members that are gone permanently, then those of nodes that leave, then those
// that drain.
func TestUrgency(t *testing.T) {
	v := drainingCluster(20)
	v.Topology.Nodes = append(v.Topology.Nodes,
		catalog.Node{ID: 4, Addr: "n:4", Generation: 4, State: catalog.NodeLeaving},
		catalog.Node{ID: 5, Addr: "n:5", Generation: 5, State: catalog.NodeRemoved})
	for i, node := range map[int]wire.NodeID{15: 4, 16: 4, 17: 5, 18: 5, 19: 4} {
		v.Groups[i] = group(wire.GroupID(i), node, ids{node})
	}
	var order []wire.GroupID
	for _, p := range placeCommands(noConditions.Plan(v)) {
		order = append(order, p.ID)
	}
	if want := []wire.GroupID{17, 18, 15, 16, 19, 1, 2}; !slices.Equal(order[:7], want) {
		t.Errorf("order %v, want %v first", order, want)
	}
}

// Leaderships leave a draining node at once, replicas a few at a time.
func TestDrainMovesLeadersFirst(t *testing.T) {
	v := clusterOf(2, "1a 2a 3d", group(0, 0, ids{1, 2}, 3))
	for i := range 30 {
		v.Groups = append(v.Groups, group(wire.GroupID(i+1), 3, ids{wire.NodeID(1 + i%2), 3}))
	}
	plan := placeCommands(noConditions.Plan(v))
	for _, p := range plan {
		if p.Leader == 3 {
			t.Errorf("group %d is to be led by the draining node", p.ID)
		}
	}
	if len(plan) != 30 {
		t.Errorf("%d groups planned", len(plan))
	}
}

// A group that wants a node which is gone gets no preferred leader before it is placed again: the
// catalog would refuse it, and all that comes after it.
func TestGroupsOnRemovedNodesGetNoLeader(t *testing.T) {
	v := clusterOf(2, "1a 2a 3r", group(0, 0, ids{1, 2}))
	for i := range 30 {
		v.Groups = append(v.Groups, group(wire.GroupID(i+1), 3, ids{1, 3}))
	}
	got := placeCommands(noConditions.Plan(v))
	if len(got) != 7 ||
		slices.ContainsFunc(got, func(p catalog.PlaceGroup) bool { return slices.Contains(p.Voters, 3) }) {
		t.Errorf("planned %+v", got)
	}
}

// Hand-overs for the sake of spread are few at a time.
func TestFewLeadersMoveAtATime(t *testing.T) {
	v := clusterOf(2, "1a 2a", group(0, 0, ids{1, 2}))
	for i := range 100 {
		v.Groups = append(v.Groups, group(wire.GroupID(i+1), 1, ids{1, 2}))
	}
	if got := len(noConditions.Plan(v)); got != 8 {
		t.Errorf("%d leaders moved", got)
	}
}

// What is planned is not written into the catalog that it was planned on.
func TestPlanWritesNothing(t *testing.T) {
	v := drainingCluster(50)
	before := v.Digest()
	first := formatChanges(noConditions.Plan(v))
	if v.Digest() != before {
		t.Error("the snapshot changed")
	}
	if again := formatChanges(noConditions.Plan(v)); again != first {
		t.Errorf("planned %s, then %s", first, again)
	}
}

// A fourth node gets its share of 10,000 groups in few plans, and little moves twice.
func TestBulkMovesAreFew(t *testing.T) {
	v := clusterOf(3, "1a 2a 3a", group(0, 0, ids{1, 2, 3}))
	chooser := noConditions.NewChooser(v)
	for i := range 10_000 {
		c := chooser.Next("")
		v.Groups = append(v.Groups, group(wire.GroupID(i+1), c.Leader, c.Voters))
		unled := group(wire.GroupID(i+1), 0, c.Voters)
		if placement.Large(v) && placement.FirstLeader(v, &unled) != c.Leader {
			t.Fatalf("group %d is first led by another node than %d", unled.ID, c.Leader)
		}
	}

	if plan := noConditions.Plan(v); len(plan) > 0 {
		t.Fatalf("new groups are planned again: %s", formatChanges(plan))
	}
	v = clusterOf(3, "1a 2a 3a 4a", v.Groups...)
	if len(noConditions.PlanBulk(v, placement.BulkIfLarge)) > 0 {
		t.Error("data groups move before group 0")
	}

	plans, replicas, leaders := 0, 0, 0
	for ; plans < 100; plans++ {
		plan := noConditions.PlanBulk(v, placement.BulkIfLarge)
		if len(plan) == 0 {
			plan = placeCommands(noConditions.Plan(v))
			if len(plan) == 0 {
				break
			}
		}

		before := replicas
		for _, c := range plan {
			if c.ID != 0 && !slices.Equal(c.Voters, v.Groups[c.ID].Voters) {
				replicas++
			}
			if c.Leader != v.Groups[c.ID].Leader {
				leaders++
			}
			v.Groups[c.ID] = group(c.ID, c.Leader, c.Voters)
		}
		if replicas-before > 512 {
			t.Fatalf("%d groups move at once", replicas-before)
		}
	}
	if plans > 20 || replicas != 7500 || leaders > 3000 {
		t.Errorf("%d plans moved %d replicas and %d leaders", plans, replicas, leaders)
	}
}
