package server

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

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

func TestAGroupThatAwaitsARecoveryHoldsUpAStopOnlyIfAReplicaIsLeft(t *testing.T) {
	st := &protocol.Status{
		Nodes: []protocol.NodeStatus{{ID: 1, Reached: true}, {ID: 2, Reached: true}},
		Groups: []protocol.GroupStatus{{
			ID:       1,
			State:    protocol.GroupLeaderless,
			Voters:   []wire.NodeID{1, 2},
			Replicas: []protocol.ReplicaStatus{{Node: 1, State: protocol.ReplicaEmpty}, {Node: 2}},
		}},
	}
	for _, other := range []string{protocol.ReplicaOK, protocol.ReplicaUnknown, protocol.ReplicaEmpty} {
		st.Groups[0].Replicas[1].State = other
		err := whyNotWhole(st, wire.NoNode)
		if (err == nil) != (other == protocol.ReplicaEmpty) {
			t.Errorf("with the other replica %s: %v", other, err)
		}
	}
}

// reportingHost is a node without peers, whose reports a test makes.
type reportingHost struct {
	*fakeHost
	makeReport func() *protocol.Status
}

func (h reportingHost) report() *protocol.Status { return h.makeReport() }

func newReportingServer(t *testing.T, h *fakeHost, makeReport func() *protocol.Status) *Server {
	s := serverOver(reportingHost{h, makeReport}, Config{})
	t.Cleanup(func() { orFatal(t, s.Close(context.Background())) })
	return s
}

func TestANodeThatIsNotReadySurveysOnlyIfTheAnswerNeedsIt(t *testing.T) {
	host := &fakeHost{id: 1, b: newBackend(1)}
	surveyed := false
	s := newReportingServer(t, host, func() *protocol.Status {
		surveyed = true
		return &protocol.Status{Node: 1}
	})
	want := func(query string, code int, withSurvey bool) {
		t.Helper()
		surveyed = false
		answer := httptest.NewRecorder()
		s.readyz(answer, httptest.NewRequest("GET", "/readyz?"+query, nil))
		if answer.Code != code || surveyed != withSurvey {
			t.Errorf("%s: %d, surveyed: %v", query, answer.Code, surveyed)
		}
	}

	host.health.Store(&Health{Checks: []Check{{Name: "replicas", Err: errors.New("no vote yet")}}})
	want("whole", http.StatusServiceUnavailable, false)
	want("whole&verbose", http.StatusServiceUnavailable, true)
	want("whole=others", http.StatusOK, true)
	host.health.Store(&Health{})
	want("whole", http.StatusOK, true)
}

func TestThePauseAfterASurveyFollowsItsWorkAndNotItsWaiting(t *testing.T) {
	for name, c := range map[string]struct {
		reportTakes time.Duration
		electing    bool
		pause       time.Duration
	}{
		"one round":                 {10 * time.Millisecond, false, 40 * time.Millisecond},
		"two rounds around a delay": {10 * time.Millisecond, true, 80 * time.Millisecond},
		"a slow round":              {400 * time.Millisecond, false, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var began []time.Time
				s := newReportingServer(t, &fakeHost{id: 1, b: newBackend(1)}, func() *protocol.Status {
					began = append(began, time.Now())
					time.Sleep(c.reportTakes)
					return reportOfOneGroup(c.electing)
				})
				_ = s.checkWhole(false)
				ended, rounds := time.Now(), len(began)
				_ = s.checkWhole(false)
				if pause := began[rounds].Sub(ended); pause != c.pause {
					t.Errorf("after %d rounds the pause is %v, want %v", rounds, pause, c.pause)
				}
			})
		})
	}
}

// reportOfOneGroup returns the report of node 1, the only voter of group 0.
func reportOfOneGroup(electing bool) *protocol.Status {
	g := protocol.GroupStatus{Voters: []wire.NodeID{1}, Leader: 1, Term: 1, Commit: 9, Applied: 9}
	if electing {
		g.Leader = wire.NoNode
	}
	return &protocol.Status{
		Node:   1,
		Nodes:  []protocol.NodeStatus{{ID: 1, State: "up", Reached: true}},
		Groups: []protocol.GroupStatus{g},
	}
}
