package server

import (
	"testing"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestOnlyTheVotesOfOtherNodesAreMissed(t *testing.T) {
	st := &protocol.Status{
		Findings: []protocol.Finding{{Code: "node_down"}},
		Nodes: []protocol.NodeStatus{
			{ID: 1, Reached: true}, {ID: 2, Reached: true}, {ID: 3, Reached: true}, {ID: 4},
		},
		Groups: []protocol.GroupStatus{{Voters: []wire.NodeID{1, 2, 4}}},
	}
	want := func(when string, stopping wire.NodeID, whole bool) {
		if err := whyNotWhole(st, stopping); (err == nil) != whole {
			t.Errorf("%s: %v", when, err)
		}
	}
	g := &st.Groups[0]
	want("a voter is dead", wire.NoNode, false)
	g.Voters[2] = 3
	want("it was replaced", wire.NoNode, true)
	g.State = protocol.GroupLagging
	g.Replicas = []protocol.ReplicaStatus{
		{Node: 1, State: protocol.ReplicaOK},
		{Node: 2, State: protocol.ReplicaOK},
		{Node: 3},
	}
	want("a voter ails", wire.NoNode, false)
	want("another is to stop", 2, false)
	want("it is to stop itself", 3, true)
	st.Nodes[2] = protocol.NodeStatus{ID: 3, State: "removed"}
	want("it was removed, and can be replaced", wire.NoNode, false)
	st.Nodes[1], g.State = protocol.NodeStatus{ID: 2, State: "removed"}, protocol.GroupLeaderless
	want("the majority was removed", wire.NoNode, true)
}
