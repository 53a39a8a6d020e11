package recovery

import (
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestGroupPlanPassesOverNoReplica(t *testing.T) {
	for want, corrupt := range map[string]func(g *catalog.Group, second *Report){
		"":                          func(*catalog.Group, *Report) {},
		"no answer from node 5":     func(_ *catalog.Group, r *Report) { r.Node = 9 },
		"at node 5 does not work":   func(_ *catalog.Group, r *Report) { r.Fault = "damaged" },
		"does not refuse nodes 2,3": func(_ *catalog.Group, r *Report) { r.Removed = ids{1} },
		"does not refuse node 1":    func(_ *catalog.Group, r *Report) { r.Connected = ids{1} },
		"last membership change":    func(g *catalog.Group, _ *Report) { g.Members.Index = 30 },
	} {
		g := catalog.Group{ID: 1, Members: wire.Membership{Voters: ids{1, 2, 3, 4, 5}}}
		longer := Report{Node: 4, Members: g.Members, Removed: ids{1, 2, 3}, LastTerm: 1, Last: 20}
		newer := Report{Node: 5, Members: g.Members, Removed: ids{1, 2, 3}, LastTerm: 2, Last: 10}
		corrupt(&g, &newer)
		plan, err := NextGroup(&g, ids{4, 5}, map[wire.NodeID]ReplicaReport{
			4:          {HasReplica: true, Report: longer},
			newer.Node: {HasReplica: true, Report: newer},
		})
		if want == "" && (err != nil || plan.Source != 5) ||
			want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("want %q, got %+v, %v", want, plan, err)
		}
	}
}

func TestGroupThatACrashHasLeftJointIsNotDone(t *testing.T) {
	g := catalog.Group{ID: 1, Members: wire.Membership{Index: 9, Voters: ids{3}}}
	r := Report{
		Node:    3,
		Members: wire.Membership{Index: 8, Voters: ids{3}, Outgoing: ids{1, 2, 3}},
		Removed: ids{1, 2},
		Last:    9,
	}
	plan, err := NextGroup(&g, ids{3}, map[wire.NodeID]ReplicaReport{3: {HasReplica: true, Report: r}})
	if err != nil || plan.Done || plan.Source != 3 {
		t.Errorf("%+v, %v", plan, err)
	}
}
