package steward

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestAgendaFollowsChanges(t *testing.T) {
	const groups = 1000
	view := &catalog.View{Topology: catalog.Topology{Nodes: []catalog.Node{{ID: 1}, {ID: 2}}}}
	var replicas []Replica
	for id := range wire.GroupID(groups + 1) {
		g := catalog.Group{ID: id, Voters: []wire.NodeID{1, 2}, Leader: 1}.Founded()
		view.Groups = append(view.Groups, g)
		replicas = append(replicas, Replica{Group: id, Leads: id > 0, Members: g.Members})
	}

	a, peerUp := NewAgenda(), true
	take := func(when string, visits, tasks int, changed ...wire.GroupID) {
		t.Helper()
		o := Observation{Self: 1, View: view, Alive: func(n wire.NodeID) bool { return n == 1 || peerUp }}
		a.Tick()
		a.Follow(view, o.Alive, changed)
		o.Groups = a.Take(groups)
		for _, id := range o.Groups {
			o.Replicas = append(o.Replicas, replicas[id])
		}
		d := Decide(&o)
		a.Keep(&d)
		if len(o.Groups)-1 != visits || len(d.Tasks) != tasks {
			t.Fatalf("%s: %d data groups visited and %d tasks, want %d and %d",
				when, len(o.Groups)-1, len(d.Tasks), visits, tasks)
		}
	}
	take("start", groups, 0)
	take("after convergence", 0, 0)
	view = &catalog.View{Topology: view.Topology, Groups: slices.Clone(view.Groups)}
	view.Groups[7].Leader = 2
	take("another leader is preferred", 1, 0)
	replicas[7].Settled = true
	take("the leader has settled", 1, 1)
	take("the transfer has failed", 1, 1)
	peerUp = false
	take("the peer is gone", groups, 0)
	take("the peer stays away", 0, 0)
	replicas[9].Out = true
	take("a replica has failed", 1, 0, 9)
	replicas[9].Damaged = true
	take("it turns out to be damaged", 1, 1)
}
