package cluster

import (
	"slices"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/survey"
	"flotilla/raft/wire"
)

func TestOnlyHealthyVotersKeepAMajority(t *testing.T) {
	group := func(id wire.GroupID, third string) client.GroupStatus {
		return client.GroupStatus{
			ID:       id,
			Voters:   []wire.NodeID{1, 2, 3},
			Learners: []wire.NodeID{4},
			Replicas: []protocol.ReplicaStatus{
				{Node: 1, State: protocol.ReplicaOK},
				{Node: 2, State: protocol.ReplicaOK},
				{Node: 3, State: third},
				{Node: 4, State: protocol.ReplicaOK},
			},
		}
	}
	st := client.Status{
		Nodes: []client.NodeStatus{
			{ID: 1, Reached: true}, {ID: 2, Reached: true}, {ID: 3, Reached: true}, {ID: 4, Reached: true},
		},
		Groups: []client.GroupStatus{
			group(0, protocol.ReplicaOK), group(1, protocol.ReplicaLagging), group(2, protocol.ReplicaDown),
			{ID: 3, Voters: []wire.NodeID{1, 2, 3}, State: protocol.GroupOK},
			{ID: 4, Voters: []wire.NodeID{1, 2, 3}, State: protocol.GroupShort, Short: 1},
		},
		Keyspaces: []protocol.KeyspaceStatus{{Name: "team-a", Group: 2}, {Name: "team-b", Group: 3}},
	}
	v := checkStop(st, []wire.NodeID{1})
	if !slices.Equal(v.Groups, []wire.GroupID{1, 2, 4}) || v.affectedNames(st) != "keyspace team-a and in groups 1, 4" {
		t.Errorf("without node 1: %+v, %s", v, v.affectedNames(st))
	}

	if v := checkStop(st, []wire.NodeID{4}); !v.CanStop {
		t.Errorf("without a learner: %+v", v)
	}

	st.Groups = st.Groups[:1]
	for _, f := range []protocol.Finding{
		{Code: "disk", Node: 3},
		{Code: "link_down", From: 2, To: 3},
		{Code: "path_detour", From: 2, To: 3},
	} {
		st.Findings = []protocol.Finding{f}
		if checkStop(st, []wire.NodeID{1}).CanStop || !checkStop(st, []wire.NodeID{3}).CanStop {
			t.Errorf("with the finding %s, node 3 can stop and node 1 cannot", f.Code)
		}
	}

	st.Findings, st.Groups[0].WantedVoters = nil, []wire.NodeID{2, 3, 4}
	if checkStop(st, []wire.NodeID{3, 4}).CanStop {
		t.Error("two of the three voters that the group moves to can stop")
	}
}

// A pod that comes back has a new id. To allow stopping its old id would allow stopping a node that
// nobody has asked about.
func TestRemovedMajorityBlocksNoStop(t *testing.T) {
	for _, state := range []string{"down", "removed"} {
		st := client.Status{
			Nodes:  []client.NodeStatus{{ID: 1, State: "removed"}, {ID: 2, State: state}, {ID: 3, Reached: true}},
			Groups: []client.GroupStatus{{ID: 1, Voters: []wire.NodeID{1, 2, 3}}},
		}
		if v := checkStop(st, []wire.NodeID{3}); v.CanStop != (state == "removed") {
			t.Errorf("node 2 is %s: %+v", state, v)
		}
	}
}

func TestCanStopRefusesARemovedNode(t *testing.T) {
	st := client.Status{
		Verdict: "healthy",
		Nodes:   []client.NodeStatus{{ID: 4, State: "removed"}, {ID: 104, State: "up"}},
	}
	if ids, err := nodesToStop(st, []wire.NodeID{4}); err == nil {
		t.Errorf("it goes on with %v", ids)
	}
}

func TestZonesStopTogether(t *testing.T) {
	st := client.Status{
		Verdict: "healthy",
		Nodes:   []client.NodeStatus{{ID: 1, Zone: "a"}, {ID: 2, Zone: "b"}, {ID: 3, Zone: "c"}},
	}
	if ids, err := nodesToStop(st, nil, "a", "c"); err != nil || shell.FormatList(ids) != "1 3" {
		t.Errorf("zones a and c have the nodes %v: %v", ids, err)
	}
	if _, err := nodesToStop(st, nil, "a", "typo"); err == nil {
		t.Error("an unknown zone passes beside a known one")
	}
}

func TestNodesWithAnUnclearZoneMayStopWithAZone(t *testing.T) {
	st := client.Status{Nodes: []client.NodeStatus{
		{ID: 1, Zone: "a"}, {ID: 2, Zone: "b"}, {ID: 3, Zone: "A"}, {ID: 4}, {ID: 5, State: "removed"},
	}}
	if got := maybeInZones(st, []wire.NodeID{1}, []string{"a"}); !slices.Equal(got, []wire.NodeID{3, 4}) {
		t.Errorf("with zone a: %v", got)
	}
	if got := maybeInZones(st, []wire.NodeID{1}, nil); got != nil {
		t.Errorf("with a node that is named by its id: %v", got)
	}
}

func TestThirdNodeOfADetourMustStay(t *testing.T) {
	detour := protocol.Finding{Code: "path_detour", From: 1, To: 2}
	detour.Facts.Subject = 5
	st := client.Status{Findings: []protocol.Finding{detour}}
	for _, c := range []struct {
		stopped []wire.NodeID
		want    bool
	}{
		{[]wire.NodeID{5}, true},
		{[]wire.NodeID{4, 5}, true},
		{[]wire.NodeID{4}, false},
		{[]wire.NodeID{1, 5}, false},
	} {
		if _, got := survey.DetourThrough(&st, c.stopped); got != c.want {
			t.Errorf("nodes %v carry a detour that is needed: %t", c.stopped, got)
		}
	}
}
