package placement_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// zonedCluster is an upgraded cluster with a node for each letter of zones, where "-" stands for no
// zone. Its keyspaces are placed without regard to the zones.
func zonedCluster(replication uint64, zones string, keyspaces int) *catalog.View {
	v := clusterOf(replication, "")
	var all ids
	for i := range zones {
		all = append(all, wire.NodeID(i+1))
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
			ID:         all[i],
			Addr:       "n:1",
			Generation: 1,
			State:      catalog.NodeActive,
		})
	}

	v.Upgraded, v.Groups = true, []catalog.Group{group(0, 0, all[:min(len(all), 5)], all[min(len(all), 5):]...)}
	chooser := noConditions.NewChooser(v)
	for i := range keyspaces {
		c := chooser.Next("")
		g := group(wire.GroupID(i+1), c.Leader, c.Voters)
		g.Kind, g.Name = catalog.KeyspaceKind, fmt.Sprint("k", i)
		v.Groups = append(v.Groups, g)
	}

	for i, zone := range zones {
		if zone != '-' {
			v.Topology.Nodes[i].Zone = string(zone)
		}
	}
	return v
}

// converge carries out plans at once until there are none, and returns how many replicas were made.
func converge(t testing.TB, v *catalog.View, c placement.Conditions) (copies int) {
	t.Helper()
	for range 1000 {
		plan := c.PlanBulk(v, placement.BulkIfLarge)
		if len(plan) == 0 {
			plan = placeCommands(c.Plan(v))
		}
		if len(plan) == 0 {
			return copies
		}
		copies += applyPlan(v, plan)
	}
	t.Fatalf("no convergence under %+v: %s", c, formatChanges(c.Plan(v)))
	return copies
}

// applyPlan gives the groups their planned members at once, and returns how many replicas
// were made.
func applyPlan(v *catalog.View, plan []catalog.PlaceGroup) (copies int) {
	for _, p := range plan {
		g := &v.Groups[p.ID]
		copies += len(filter(slices.Concat(p.Voters, p.Learners), func(n wire.NodeID) bool { return !g.Wants(n) }))
		g.Voters, g.Learners, g.Leader = p.Voters, p.Learners, p.Leader
		g.Members = wire.Membership{Voters: p.Voters, Learners: p.Learners}
	}
	return copies
}

func zoneOf(v *catalog.View, n wire.NodeID) string { return v.Topology.Nodes[n-1].Zone }

// maxInOneZone counts a node without a zone as a zone of its own.
func maxInOneZone(v *catalog.View, voters ids) (highest int) {
	for _, n := range voters {
		highest = max(highest, len(filter(voters, func(o wire.NodeID) bool {
			return o == n || zoneOf(v, n) != "" && zoneOf(v, o) == zoneOf(v, n)
		})))
	}
	return highest
}

// bestSpread tries all sets of that many nodes, and returns the lowest maxInOneZone.
func bestSpread(v *catalog.View, voters int) int {
	best := voters
	for set := range 1 << len(v.Topology.Nodes) {
		chosen := filter(eligible(v), func(n wire.NodeID) bool { return set>>(n-1)&1 == 1 })
		if len(chosen) == voters {
			best = min(best, maxInOneZone(v, chosen))
		}
	}
	return best
}

func votesOn(v *catalog.View, n wire.NodeID) (groups int) {
	for g := range v.Live() {
		if slices.Contains(g.Voters, n) {
			groups++
		}
	}
	return groups
}

// In random clusters with random settings, planning ends under any conditions and copies nothing to
// a node that is down. When all nodes are back, it ends at the best spread, with every setting met
// that can be.
func TestRandomZonesAndSettings(t *testing.T) {
	runs := 3000
	if testenv.Quick() {
		runs /= 10
	}

	for seed := range uint64(runs) {
		r := rand.New(rand.NewPCG(seed, 25))
		zones := make([]byte, 1+r.IntN(8))
		for i := range zones {
			zones[i] = "abc-d"[r.IntN(1+int(seed%5))]
		}

		v := zonedCluster(1+r.Uint64N(5), string(zones), r.IntN(12))
		for i := range v.Groups {
			w := &v.Groups[i].Settings
			if r.IntN(3) == 0 {
				w.Replication = 1 + r.Uint64N(5)
			}
			if r.IntN(3) == 0 {
				w.LeaderZones = []string{string("abcd"[r.IntN(4)])}
			}
			if i > 0 && r.IntN(3) == 0 {
				w.ReadReplicas = 1 + r.Uint64N(2)
			}
		}

		converge(t, v, placement.Conditions{})
		some := func(list ids) ids { return filter(list, func(wire.NodeID) bool { return r.IntN(3) == 0 }) }
		c := placement.Conditions{Down: some(eligible(v)), Full: some(eligible(v))}
		c.Overdue = filter(c.Down, func(wire.NodeID) bool { return r.IntN(3) > 0 })
		before := slices.Clone(v.Groups)
		converge(t, v, c)
		for g := range v.Live() {
			fresh := filter(c.Down, func(n wire.NodeID) bool { return g.Wants(n) && !before[g.ID].Wants(n) })
			if len(fresh) > 0 {
				t.Fatalf("seed %d: group %d moved to %v, which are down", seed, g.ID, fresh)
			}
		}

		converge(t, v, placement.Conditions{})
		for g := range v.Live() {
			if err := checkSettings(v, g); err != nil {
				t.Fatalf("seed %d, zones %s: group %d on %v + %v by %d with %+v: %v",
					seed, zones, g.ID, g.Voters, g.Learners, g.Leader, g.Settings, err)
			}
		}
	}
}

func checkSettings(v *catalog.View, g *catalog.Group) error {
	nodes, leaderZones := len(v.Topology.Nodes), g.Settings.LeaderZones
	if len(leaderZones) == 0 {
		leaderZones = v.ClusterSettings().LeaderZones
	}
	mayLead := func(n wire.NodeID) bool { return slices.Contains(leaderZones, zoneOf(v, n)) }
	switch voters := min(int(v.ReplicationOf(g)), nodes); {
	case maxInOneZone(v, g.Voters) != bestSpread(v, len(g.Voters)):
		return fmt.Errorf("one zone need have only %d voters", bestSpread(v, len(g.Voters)))
	case g.ID == wire.MetadataGroup:
	case len(g.Voters) != voters || len(g.Learners) != min(int(g.Settings.ReadReplicas), nodes-voters):
		return fmt.Errorf("it is to have %d voters", voters)
	case slices.ContainsFunc(eligible(v), mayLead) && !mayLead(g.Leader):
		return fmt.Errorf("it is to be led in %v", leaderZones)
	}
	return nil
}

func TestNoZoneHasAMajority(t *testing.T) {
	for _, zones := range []string{"aabbcc", "aabc", "aaabc", "aaaaabbcc"} {
		v := zonedCluster(3, zones, 60)
		if len((placement.Conditions{}).Unmet(v).AtRisk) == 0 {
			t.Errorf("%s: no risk is reported before the replicas have moved", zones)
		}
		converge(t, v, placement.Conditions{})
		if risks := (placement.Conditions{}).Unmet(v).AtRisk; len(risks) > 0 {
			t.Errorf("%s: at risk are %v", zones, risks)
		}
		if first, second := votesOn(v, 1), votesOn(v, 2); max(first-second, second-first) > 2 {
			t.Errorf("%s: two nodes of one zone vote in %d and %d groups", zones, first, second)
		}
	}

	v := zonedCluster(3, "aabb", 4)
	converge(t, v, placement.Conditions{})
	risks := slices.Sorted(maps.Keys((placement.Conditions{}).Unmet(v).AtRisk))
	if !slices.Equal(risks, []string{"a", "b"}) {
		t.Errorf("with two zones, at risk are %v", risks)
	}
}

func TestWhichDeadNodesAreReplaced(t *testing.T) {
	for _, c := range []struct {
		why, zones                           string
		down, overdue, maintenance, replaced ids
	}{
		{"one node", "-----", ids{2}, ids{2}, nil, ids{2}},
		{"not for long enough", "-----", ids{2}, nil, nil, nil},
		{"maintenance", "-----", ids{2}, ids{2}, ids{2}, nil},
		{"no other node", "---", ids{2}, ids{2}, nil, nil},
		{"a third of the cluster", "------", ids{2, 5}, ids{2, 5}, nil, nil},
		{"a whole zone", "aabbccdd", ids{1, 2}, ids{1, 2}, nil, nil},
		{"two of different zones", "aabbccdd", ids{1, 8}, ids{1}, nil, ids{1}},
		{"the only node of its zone", "abbcc", ids{1}, ids{1}, nil, ids{1}},
	} {
		v := zonedCluster(3, c.zones, 30)
		v.Groups[0].Settings.Maintenance = c.maintenance
		converge(t, v, placement.Conditions{})
		for i := range v.Groups[1:] { // a group without a majority cannot move
			g := &v.Groups[1+i]
			if !(placement.Conditions{Down: c.down}).Decides(g.Voters) && len(c.replaced) > 0 {
				*g = catalog.Group{ID: g.ID, Deleted: true}
			}
		}

		copies := converge(t, v, placement.Conditions{Down: c.down, Overdue: c.overdue})
		// Group 0 keeps a dead voter among three.
		replaced := filter(c.down, func(n wire.NodeID) bool { return votesOn(v, n) <= 1 })
		if !slices.Equal(replaced, c.replaced) || len(replaced) == 0 && copies > 0 {
			t.Errorf("%s: %v were replaced by %d copies, want %v", c.why, replaced, copies, c.replaced)
		}

		converge(t, v, placement.Conditions{})
		if votesOn(v, c.down[0]) < 5 {
			t.Errorf("%s: node %d is back, and votes in %d groups", c.why, c.down[0], votesOn(v, c.down[0]))
		}
	}
}

// Nodes 1 and 2 are down, and node 2 has no voter of a data group. A learner that was placed by
// hand stays on a dead node for good, so it must not hold up the replacement of other nodes.
func TestNodeWithOnlyReadReplicasSharesAnOutage(t *testing.T) {
	for _, c := range []struct {
		why, zones   string
		readReplicas uint64
		held         ids
	}{
		{"a whole zone", "aabbccdd", 1, ids{1, 2}},
		{"a third of the cluster", "------", 1, ids{1, 2}},
		{"placed by hand", "------", 0, nil},
	} {
		v := zonedCluster(3, c.zones, 1)
		g := &v.Groups[1]
		*g = group(g.ID, 3, ids{1, 3, 5}, 2)
		g.Kind, g.Name = catalog.KeyspaceKind, "k"
		g.Settings.ReadReplicas = c.readReplicas

		outage := placement.Conditions{Down: ids{1, 2}, Overdue: ids{1, 2}}
		held := outage.Held(v)
		converge(t, v, outage)
		g = &v.Groups[1]
		if !slices.Equal(held, c.held) || g.Wants(1) != (len(c.held) > 0) || !g.Wants(2) {
			t.Errorf("%s: %v are held, want %v; the voters are %v, and the learners %v",
				c.why, held, c.held, g.Voters, g.Learners)
		}
	}
}

func TestEarlierLossesDoNotDecideOnTheNext(t *testing.T) {
	for _, c := range []struct {
		zones         string
		first, second wire.NodeID
		replaced      bool
	}{{"-----", 2, 4, true}, {"aabbcc", 6, 5, false}} {
		v := zonedCluster(3, c.zones, 30)
		converge(t, v, placement.Conditions{})
		converge(t, v, placement.Conditions{Down: ids{c.first}, Overdue: ids{c.first}})
		both := ids{min(c.first, c.second), max(c.first, c.second)}
		copies := converge(t, v, placement.Conditions{Down: both, Overdue: both})
		if (copies > 0) != c.replaced {
			t.Errorf("%s: the loss of node %d after node %d causes %d copies", c.zones, c.second, c.first, copies)
		}
	}
}

func TestMovesToANodeThatIsDownBlockNoOthers(t *testing.T) {
	v := zonedCluster(3, "--------", 40)
	v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
		ID:         9,
		Addr:       "n:1",
		Generation: 1,
		State:      catalog.NodeActive,
	})
	for _, c := range placeCommands(noConditions.Plan(v)) { // they begin, and never end
		v.Groups[c.ID].Voters = c.Voters
		v.Groups[c.ID].Learners = c.Learners
		v.Groups[c.ID].Leader = c.Leader
	}
	converge(t, v, placement.Conditions{Down: ids{8, 9}, Overdue: ids{8}})
	if votesOn(v, 8) > 0 {
		t.Errorf("the dead node is still wanted in %d groups", votesOn(v, 8))
	}
}

func TestGroupsThatHaveLostTheirOnlyDiskBlockNoOthers(t *testing.T) {
	v := zonedCluster(3, "-----", 40)
	for id := wire.GroupID(1); id <= 10; id++ {
		v.Groups[id] = group(id, 1, ids{1})
		v.Groups[id].Settings.Replication, v.Groups[id].Lost = 1, ids{1}
	}
	converge(t, v, placement.Conditions{Down: ids{5}, Overdue: ids{5}})
	if votesOn(v, 5) > 0 {
		t.Errorf("the dead node is still wanted in %d groups", votesOn(v, 5))
	}
}

func TestShrinkingKeepsTheVotersThatWork(t *testing.T) {
	v := zonedCluster(5, "aabbc", 10)
	v.Groups[0].Settings.Replication = 3
	converge(t, v, placement.Conditions{Down: ids{5}})
	if votesOn(v, 5) > 1 {
		t.Errorf("the node that is down is one of three voters in %d groups", votesOn(v, 5)-1)
	}
}

func TestMostEndangeredGroupsMoveFirst(t *testing.T) {
	v := zonedCluster(5, "---------", 40)
	last := &v.Groups[40]
	*last = group(last.ID, 3, ids{1, 2, 3, 4, 5})
	for i := range v.Groups[1:40] {
		v.Groups[1+i] = group(wire.GroupID(1+i), 3, ids{1, 3, 4, 5, 6})
	}
	plan := placeCommands(placement.Conditions{Down: ids{1, 2}, Overdue: ids{1}}.Plan(v))
	i := slices.IndexFunc(plan, func(c catalog.PlaceGroup) bool { return c.ID != wire.MetadataGroup })
	if plan[i].ID != last.ID {
		t.Errorf("group %d moves before the one that has two voters down", plan[i].ID)
	}
}

func TestNewGroupsAvoidNodesThatAreDownOrFull(t *testing.T) {
	chooser := placement.Conditions{Down: ids{1, 4}, Full: ids{2}}.NewChooser(zonedCluster(3, "aabbcc", 0))
	for range 10 {
		if voters := chooser.Next("").Voters; !slices.Equal(voters, ids{3, 5, 6}) {
			t.Fatalf("a new group is on %v", voters)
		}
	}
}

func TestPlacedLearnersStay(t *testing.T) {
	v := zonedCluster(3, "----", 0)
	v.Groups = append(v.Groups, group(1, 1, ids{1, 2, 3}, 4))
	converge(t, v, placement.Conditions{})
	if !slices.Equal(v.Groups[1].Learners, ids{4}) {
		t.Errorf("the learners are %v", v.Groups[1].Learners)
	}
}

// The zones are unequal, so the counts stay uneven, and each plan must find out that no move is
// allowed.
func BenchmarkPlanWithZones(b *testing.B) {
	zones := make([]byte, 64)
	for i := range zones {
		zones[i] = "abbccccc"[i%8]
	}

	fresh := zonedCluster(3, string(zones), 10_000)
	settled := zonedCluster(3, string(zones), 10_000)
	converge(b, settled, placement.Conditions{})
	for name, plan := range map[string]func(){
		"crowded": func() { noConditions.PlanBulk(fresh, placement.BulkIfLarge) },
		"content": func() {
			noConditions.PlanBulk(settled, placement.BulkIfLarge)
			noConditions.Plan(settled)
		},
		"dead": func() { placement.Conditions{Down: ids{1}, Overdue: ids{1}}.PlanBulk(settled, placement.BulkIfLarge) },
	} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				plan()
			}
		})
	}
}
