package survey

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// testCluster has a report for each node that answers.
type testCluster map[wire.NodeID]*protocol.Status

// healthy returns five nodes and a removed one. Node 1 leads group 0 on all five, and the other
// groups on nodes 1 to 3.
func healthy(groups wire.GroupID) testCluster {
	w, all := testCluster{}, []wire.NodeID{1, 2, 3, 4, 5}
	for _, id := range all {
		r := &protocol.Status{Node: id, Verdict: protocol.Healthy}
		for _, n := range all {
			r.Nodes = append(r.Nodes, protocol.NodeStatus{ID: n, State: "up", Reached: true, Version: "v2"})
		}

		r.Nodes = append(r.Nodes, protocol.NodeStatus{ID: 6, State: "removed", Version: "v0"})
		for gid := range groups + 1 {
			g := protocol.GroupStatus{ID: gid, Voters: all[:3], VotersDue: 3}
			if gid == 0 {
				g.Voters = all
			}
			g.WantedVoters = g.Voters
			if slices.Contains(g.Voters, id) {
				g.Leader, g.Term, g.Commit, g.Applied = 1, 2, 9000, 9000
			}
			r.Groups = append(r.Groups, g)
		}
		w[id] = r
	}
	return w
}

func (w testCluster) group(at wire.NodeID) *protocol.GroupStatus { return &w[at].Groups[1] }

func (w testCluster) cut(at, from wire.NodeID) {
	w[at].Nodes[from-1].State, w[at].Nodes[from-1].Reached = "down", false
}

func (w testCluster) stop(id wire.NodeID) {
	delete(w, id)
	for at := range w {
		w.cut(at, id)
	}
}

func (w testCluster) setUnhealthy(at, node wire.NodeID, state string) {
	w.group(at).Replicas = []protocol.ReplicaStatus{{Node: node, State: state, Reason: "why"}}
}

// addLearner gives group 1 a learner that is far behind.
func (w testCluster) addLearner(id wire.NodeID, wantedVoters []wire.NodeID) {
	for at := range w {
		w.group(at).Learners, w.group(at).WantedVoters = []wire.NodeID{id}, wantedVoters
	}
	w.group(id).Leader, w.group(id).Term, w.group(id).Applied = 1, 2, 1
}

func (w testCluster) mergeAt(self wire.NodeID) *protocol.Status {
	var others []*protocol.Status
	silent := map[wire.NodeID]error{}
	for _, n := range w[self].Nodes {
		if w[n.ID] == nil {
			silent[n.ID] = ErrNoAnswer
		} else if n.ID != self {
			others = append(others, w[n.ID])
		}
	}
	return Merge(new(catalog.View), w[self], others, silent)
}

func TestMerge(t *testing.T) {
	// want has the verdict; state, leader and missing voters of group 1; the findings.
	for name, c := range map[string]struct {
		change func(testCluster)
		want   string
	}{
		"all is well":              {func(testCluster) {}, "healthy ok 1 0"},
		"a follower is down":       {func(w testCluster) { w.stop(3) }, "degraded short 1 1 node_down group_short"},
		"a dead leader is trusted": {func(w testCluster) { w.stop(1) }, "degraded electing 0 1 node_down group_electing"},
		"a leader sleeps alone": {func(w testCluster) {
			w.stop(2)
			w.stop(3)
		}, "unavailable leaderless 0 2 group_leaderless node_down group_short"},
		"the leader stepped down": {func(w testCluster) { w.group(1).Leader = 0 }, "degraded electing 0 0 group_electing"},
		"a newer term has won":    {func(w testCluster) { w.group(2).Leader, w.group(2).Term = 2, 3 }, "healthy ok 2 0"},
		"elections never end": {
			func(w testCluster) { w.group(1).Leader, w.group(1).State = 0, "leaderless" },
			"unavailable leaderless 0 0 group_leaderless",
		},
		"a replica is far behind": {func(w testCluster) { w.group(3).Applied = 1 }, "degraded lagging 1 0 replica_lagging"},
		"a replica says it lags":  {func(w testCluster) { w.setUnhealthy(3, 3, "lagging") }, "degraded lagging 1 0 replica_lagging"},
		"its leader says it lags": {func(w testCluster) {
			w.group(3).Applied--
			w.setUnhealthy(1, 3, "lagging")
		}, "degraded lagging 1 0 replica_lagging"},
		"a new replica catches up": {func(w testCluster) { w.addLearner(4, []wire.NodeID{1, 2, 4}) }, "healthy lagging 1 0"},
		"a read replica lags":      {func(w testCluster) { w.addLearner(4, []wire.NodeID{1, 2, 3}) }, "healthy lagging 1 0 replica_lagging"},
		"a replica was lost":       {func(w testCluster) { w.group(3).Term = 0 }, "degraded short 1 1 group_short"},
		"a replica is broken": {
			func(w testCluster) { w.setUnhealthy(3, 3, "out_of_service") },
			"degraded short 1 1 replica_out_of_service group_short",
		},
		"an older node refuses": {func(w testCluster) {
			w[3].Verdict = ""
			w.setUnhealthy(1, 3, "out_of_service")
		}, "degraded short 1 1 replica_out_of_service group_short"},
		"a refusal has passed": {func(w testCluster) { w.setUnhealthy(1, 3, "out_of_service") }, "healthy ok 1 0"},
		"the leader is stuck":  {func(w testCluster) { w.setUnhealthy(1, 1, "stuck") }, "unavailable stuck 1 0 group_stuck replica_stuck"},
		"the leader is silent": {func(w testCluster) { delete(w, 1) }, "degraded ok 1 0 node_silent"},
		"one link is down": {func(w testCluster) {
			w.cut(4, 5)
			w.cut(5, 4)
		}, "degraded ok 1 0 link_down"},
		"an upgrade is under way": {func(w testCluster) { w[2].Nodes[1].Version = "v3" }, "healthy ok 1 0 versions"},
		"one catalog is old": {func(w testCluster) {
			w[4].Groups[0].Applied--
			w[4].Groups = w[4].Groups[:1]
		}, "healthy ok 1 0"},
		"two voters have failed": {
			func(w testCluster) {
				w[2].Findings = []protocol.Finding{{Level: protocol.LevelFault, Code: "node_failed"}}
				w[3].Findings = w[2].Findings
			},
			"unavailable leaderless 0 2 group_leaderless node_failed replica_out_of_service replica_out_of_service group_short",
		},
		"absent nodes run": {func(w testCluster) {
			w.stop(3)
			w.stop(5)
			w[1].Findings = []protocol.Finding{Foreign(3), Reverted(5)}
			w[1].Findings[0].Next = "in the words of another version"
		}, "degraded short 1 1 node_foreign node_reverted group_short"},
		"a removed voter still runs": {func(w testCluster) {
			for id := range w {
				w[id].Nodes[2].State = "removed"
			}
		}, "degraded short 1 1 group_short"},
		"a node was drained": {func(w testCluster) {
			for id := range w {
				w.group(id).Voters, w.group(id).WantedVoters = []wire.NodeID{1, 2}, []wire.NodeID{1, 2}
			}
		}, "degraded short 1 1 group_short"},
	} {
		w := healthy(1)
		c.change(w)
		view := w.mergeAt(4)
		g := view.Groups[1]
		got := []string{fmt.Sprintf("%s %s %d %d", view.Verdict, g.State, g.Leader, g.Short)}
		for _, f := range view.Findings {
			got = append(got, f.Code)
			if f.Code == "link_down" && (f.From != 4 || f.To != 5) {
				t.Errorf("the link is %+v", f)
			}
			if f.Next == "" && f.Code != NodeFailed { // that one is made up above
				t.Errorf("%s: %s has no next step", name, f.Code)
			}
		}

		if strings.Join(got, " ") != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
		for id := range w {
			diff := cmp.Diff(
				view,
				w.mergeAt(id),
				cmpopts.IgnoreFields(*view, "Node"),
				cmpopts.IgnoreFields(g, "Commit", "Applied"),
			)
			if diff != "" {
				t.Errorf("%s: nodes 4 and %d differ:\n%s", name, id, diff)
			}
		}
	}
}

// TestAppliedStaysTheNodesOwn: scripts poll it to see whether a node has caught up.
func TestAppliedStaysTheNodesOwn(t *testing.T) {
	w := healthy(1)
	w.group(3).Applied = 8990
	if g := w.mergeAt(3).Groups[1]; g.Applied != 8990 || g.Replicas[2].Lag != 10 {
		t.Errorf("got %+v", g)
	}
}

func TestTransfersAndTrafficOfAllNodes(t *testing.T) {
	w := healthy(1)
	w[1].Transfers = []protocol.TransferStatus{
		{Group: 1, Peer: 2, Direction: "out"},
		{Group: 1, Peer: 3, Direction: "out"},
	}
	w[2].Transfers = []protocol.TransferStatus{{Group: 1, Peer: 1, Direction: "in"}}
	w[1].Traffic, w[2].Traffic = []protocol.Second{{
		Writes:    1,
		SumUS:     7,
		SlowestUS: 7,
	}}, []protocol.Second{{Writes: 2, SumUS: 8, SlowestUS: 5}}
	v := w.mergeAt(5)
	if len(v.AllTransfers) != 2 ||
		len(v.Transfers) != 0 ||
		v.Traffic[0] != (protocol.Second{Writes: 3, SumUS: 15, SlowestUS: 7}) {
		t.Errorf("transfers %v, own %v, traffic %v", v.AllTransfers, v.Transfers, v.Traffic)
	}
}

func TestTenThousandGroupsFitAFrame(t *testing.T) {
	view := healthy(10_000).mergeAt(4)
	for _, replicas := range []int{3, 0} { // the second view is too large to keep them
		var got protocol.Reply
		body := protocol.AppendReply(nil, &protocol.Reply{Kind: protocol.ReplyStatus, Status: view})
		if err := protocol.DecodeReply(body, &got); err != nil || len(body) > protocol.MaxFrameBytes {
			t.Fatalf("%d bytes: %v", len(body), err)
		}
		if g := got.Status.Groups[10_000]; len(g.Replicas) != replicas || g.State != protocol.GroupOK {
			t.Errorf("got %+v, want %d replicas", g, replicas)
		}
		for _, g := range view.Groups {
			g.Replicas[0].Reason = strings.Repeat("x", 200)
		}
	}
}
