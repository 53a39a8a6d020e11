package main

import (
	"slices"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

func TestOnlySoundVotersKeepAMajority(t *testing.T) {
	group := func(id wire.GroupID, third string) client.GroupStatus {
		return client.GroupStatus{ID: id, Voters: []wire.NodeID{1, 2, 3}, Learners: []wire.NodeID{4}, Replicas: []protocol.ReplicaStatus{
			{Node: 1, State: protocol.ReplicaOK}, {Node: 2, State: protocol.ReplicaOK}, {Node: 3, State: third}, {Node: 4, State: protocol.ReplicaOK},
		}}
	}
	st := client.Status{
		Groups: []client.GroupStatus{
			group(0, protocol.ReplicaOK), group(1, protocol.ReplicaLagging), group(2, protocol.ReplicaDown),
			{ID: 3, Voters: []wire.NodeID{1, 2, 3}, State: protocol.GroupOK}, {ID: 4, Voters: []wire.NodeID{1, 2, 3}, State: protocol.GroupShort, Short: 1},
		},
		Keyspaces: []protocol.KeyspaceStatus{{Name: "team-a", Group: 2}, {Name: "team-b", Group: 3}},
	}
	if v := judgeStop(st, []wire.NodeID{1}); !slices.Equal(v.Groups, []wire.GroupID{1, 2, 4}) || v.losers(st) != "keyspace team-a and in groups 1, 4" {
		t.Errorf("without node 1: %+v, %s", v, v.losers(st))
	}
	if v := judgeStop(st, []wire.NodeID{4}); !v.CanStop {
		t.Errorf("without a learner: %+v", v)
	}
}
