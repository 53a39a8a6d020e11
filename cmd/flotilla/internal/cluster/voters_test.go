package cluster

import (
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// surveyOfVoters returns a survey of one group whose voters, from node 1 on, have replicas in
// these states.
func surveyOfVoters(states ...string) client.Status {
	st := client.Status{Verdict: "degraded"}
	g := client.GroupStatus{ID: 1, VotersDue: len(states)}
	for i, state := range states {
		id := wire.NodeID(i + 1)
		st.Nodes = append(st.Nodes, client.NodeStatus{
			ID:      id,
			State:   "draining",
			Reached: state != protocol.ReplicaDown,
		})
		g.Voters = append(g.Voters, id)
		g.Replicas = append(g.Replicas, protocol.ReplicaStatus{Node: id, State: state})
	}
	st.Groups = append(st.Groups, g)
	return st
}

func TestForcedRemovalAndCanStopCountTheSameVoters(t *testing.T) {
	for third, want := range map[string]string{
		protocol.ReplicaOK:           "without another in its place",
		protocol.ReplicaOutOfService: "loses its quorum",
		protocol.ReplicaEmpty:        "loses its quorum",
		// the state of a draining node does not say that it is down
		protocol.ReplicaDown:    "loses its quorum",
		protocol.ReplicaLagging: "may lose its quorum",
		protocol.ReplicaStuck:   "may lose its quorum",
		protocol.ReplicaUnknown: "may lose its quorum",
	} {
		st := surveyOfVoters("ok", "ok", third)
		if got := forcedRemovalLosses(st, 1)[0]; !strings.Contains(got, want) {
			t.Errorf("the third voter is %s: %q, want %q", third, got, want)
		}
		if got := checkStop(st, []wire.NodeID{1}).CanStop; got != (third == protocol.ReplicaOK) {
			t.Errorf("the third voter is %s: can-stop says %v", third, got)
		}
	}
}

func TestForcedRemovalWarnsIfTheSurveyListsNoReplicas(t *testing.T) {
	for short, want := range map[int]string{1: "may lose its quorum", 2: "loses its quorum"} {
		st := surveyOfVoters("ok", "ok", "ok")
		st.Groups[0].Replicas = nil
		st.Groups[0].State = protocol.GroupShort
		st.Groups[0].Short = short
		if got := forcedRemovalLosses(st, 1)[0]; !strings.Contains(got, want) {
			t.Errorf("%d short: %q, want %q", short, got, want)
		}
	}
}

func TestAQuarantinedVoterDoesNotCountAfterAMove(t *testing.T) {
	st := surveyOfVoters("ok", "ok", protocol.ReplicaOutOfService, "ok", "ok")
	st.Groups[0].WantedVoters = []wire.NodeID{1, 2, 3}
	if checkStop(st, []wire.NodeID{1}).CanStop || !checkStop(st, []wire.NodeID{3}).CanStop {
		t.Error("of the three voters that remain, only the quarantined one can stop")
	}
}
