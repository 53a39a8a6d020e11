package server

import (
	"testing"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

func TestOnlyAReplicaThatFetchesStateSaysSo(t *testing.T) {
	for id, want := range map[wire.GroupID]string{7: protocol.ReasonBorrowing, 8: multiraft.ErrNoState.Error()} {
		got := unhealthyReplicas(1, &flotilla.GroupStatus{ID: id, Err: multiraft.ErrNoState}, []wire.GroupID{7})
		if len(got) != 1 || got[0].State != protocol.ReplicaOutOfService || got[0].Reason != want {
			t.Errorf("group %d: %+v", id, got)
		}
	}
}
