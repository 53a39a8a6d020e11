package placement_test

import (
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// plan has the metadata leader plan, by an old view sometimes, and checks what it wants.
func (w *simCluster) plan() {
	v := w.now()
	if !w.faultFree && w.chance(10) {
		v = w.log[max(0, len(w.log)-1-w.r.IntN(3))]
	}

	plan := noConditions.Plan(v)
	for i, c := range plan {
		if !w.faultFree && w.chance(5) {
			return // the leader died
		}
		outcome := w.apply(c)
		switch stale := v.Topology.Version+uint64(i) != w.now().Topology.Version-1; {
		case outcome == catalog.RefusedVersion && i == 0 && v != w.now():
			w.counts["planned too late"]++
			return
		case outcome != catalog.Done || stale:
			w.fail("%T%+v: %v", c, c, outcome)
		}
		if _, left := c.(catalog.SetNodeState); left {
			w.counts["left"]++
		}
	}
	if len(plan) > 0 && w.err == nil {
		w.checkPlan(v, plan)
	}
}

// eligible are the nodes of v that may be wanted for more, by the documented rule.
func eligible(v *catalog.View) (out ids) {
	meta, _ := v.FindGroup(wire.MetadataGroup)
	for _, n := range v.Topology.Nodes {
		if n.State == catalog.NodeActive || n.State == catalog.NodeListed && meta.Members.Contains(n.ID) {
			out = append(out, n.ID)
		}
	}
	return out
}

func subset(list, of ids) bool {
	return len(filter(list, func(n wire.NodeID) bool { return slices.Contains(of, n) })) == len(list)
}

// awaitsRecovery reports whether g has no majority without the voters that were removed or have
// lost their replica. Such a group copies nothing, so it does not count towards the limit on moves.
func awaitsRecovery(v *catalog.View, g *catalog.Group) bool {
	voters := len(g.Members.Voters)
	return voters-v.LostVoters(g) <= voters/2
}

// checkPlan checks a plan that was made on v.
func (w *simCluster) checkPlan(v *catalog.View, plan []catalog.Change) {
	can := eligible(v)
	replication := min(int(v.Settings.Replication), len(can))
	low, high, good := spread(v)
	balanced := good && high-low < 2
	moving, started := 0, 0
	for g := range v.Live() {
		if g.ID != 0 && !g.Settled() && !awaitsRecovery(v, g) {
			moving++
		}
	}

	seen := map[wire.GroupID]bool{}
	for _, c := range placeCommands(plan) {
		g, _ := v.FindGroup(c.ID)
		if seen[c.ID] {
			w.fail("group %d planned twice", c.ID)
		}

		seen[c.ID] = true
		if c.ID == wire.MetadataGroup {
			continue
		}

		moved := !slices.Equal(c.Voters, g.Voters) || len(g.Learners) > 0
		switch {
		case moved && (len(c.Voters) != replication || len(c.Learners) > 0 || !subset(c.Voters, can)):
			w.fail("group %d: wanted on %v, with %d of %v", c.ID, c.Voters, replication, can)
		case !slices.Contains(can, c.Leader):
			w.fail("group %d: to be led by node %d", c.ID, c.Leader)
		case !g.Settled() && subset(g.Voters, can) && subset(g.Learners, can):
			w.fail("group %d planned while it moves", c.ID)
		case moved && balanced:
			w.fail("group %d moves and nothing gets better", c.ID)
		case moved && g.Settled():
			started++
		}
	}
	if len(plan) > 64 || started > 0 && moving+started > 7 {
		w.fail("%d changes, %d groups set in motion beside %d", len(plan), started, moving)
	}
}

// spread returns how many data groups want the eligible node that is wanted least and most, and
// whether each has as many voters as it should have, all eligible.
func spread(v *catalog.View) (low, high int, good bool) {
	can := eligible(v)
	load := map[wire.NodeID]int{}
	good = true
	for g := range v.Live() {
		if g.ID == wire.MetadataGroup {
			continue
		}
		good = good && len(g.Voters) == min(int(v.Settings.Replication), len(can)) && len(g.Learners) == 0 &&
			subset(g.Voters, can)
		for _, n := range g.Voters {
			load[n]++
		}
	}

	for i, n := range can {
		if i == 0 {
			low, high = load[n], load[n]
		}
		low, high = min(low, load[n]), max(high, load[n])
	}
	return low, high, good
}

// checkConverged checks that a cluster that has converged is as it should be.
func (w *simCluster) checkConverged() {
	v := w.now()
	if plan := noConditions.Plan(v); len(plan) > 0 {
		w.fail("planned after convergence: %s", formatChanges(plan))
	}
	if low, high, good := spread(v); !good || high-low > 1 {
		w.fail("after convergence nodes have %d to %d replicas, right ones: %v", low, high, good)
	}

	w.checkMetaConverged(v)
	leads := map[wire.NodeID]int{}
	for g := range v.Live() {
		t := w.groups[g.ID]
		if !g.Settled() || !g.Members.Equal(&t.members) {
			w.fail("group %d: wants %v + %v, has %+v, reported %+v, lost %v",
				g.ID, g.Voters, g.Learners, t.members, g.Members, g.Lost)
		}

		for _, n := range v.Topology.Nodes {
			if t.broken[n.ID] && n.State != catalog.NodeRemoved {
				w.fail("group %d: replica at node %d is damaged still", g.ID, n.ID)
			}
			if t.replicas[n.ID] != t.members.Contains(n.ID) && n.State != catalog.NodeRemoved {
				w.fail("group %d: replica at node %d: %v", g.ID, n.ID, t.replicas[n.ID])
			}
		}
		if g.ID != wire.MetadataGroup {
			leads[g.Leader]++
			if t.leader != g.Leader {
				w.fail("group %d: led by node %d, not %d", g.ID, t.leader, g.Leader)
			}
		}
	}

	for g := range v.Live() {
		for _, n := range g.Voters {
			if g.ID != wire.MetadataGroup && leads[g.Leader]-leads[n] > 1 {
				w.fail("group %d: led by node %d of %d groups, not by node %d of %d",
					g.ID, g.Leader, leads[g.Leader], n, leads[n])
			}
		}
	}
}

// checkMetaConverged checks group 0 and the states of nodes.
func (w *simCluster) checkMetaConverged(v *catalog.View) {
	can := eligible(v)
	g, _ := v.FindGroup(wire.MetadataGroup)
	if len(g.Voters) != min(len(can), 5) || !subset(g.Voters, can) {
		w.fail("group 0 has voters %v of %v", g.Voters, can)
	}
	for _, n := range v.Topology.Nodes {
		member := n.State != catalog.NodeRemoved && n.Generation != 0
		if n.State == catalog.NodeLeaving || g.Wants(n.ID) != member {
			w.fail("node %d is %v, in group 0: %v", n.ID, n.State, g.Wants(n.ID))
		}
	}
}
