package survey

import (
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

func TestWordingChangesNoMerge(t *testing.T) {
	disagree := func(format string, group wire.GroupID) protocol.Finding {
		return emit.Finding(findings.ReplicasDisagree, phrase.Of(format, group), phrase.Next("choose", format))
	}
	foreign := Foreign(5)
	foreign.Text = "a stranger answers in the place of node 5"

	w := healthy(1)
	w.stop(5)
	w[1].Findings = []protocol.Finding{disagree("the replicas of %d differ", 1), foreign}
	w[2].Findings = []protocol.Finding{disagree("there is no agreement in %d", 1)}
	w[3].Findings = []protocol.Finding{disagree("there is no agreement in %d", 0)}
	checkTexts(t, w.mergeAt(4),
		"the replicas of 1 differ", foreign.Text, "there is no agreement in 0", "too few working replicas in group 0")
}

func TestFindingsWithoutFactsAreMerged(t *testing.T) {
	bare := func(f protocol.Finding) protocol.Finding {
		f.Facts = findings.Facts{}
		return f
	}
	slow := func(node wire.NodeID) protocol.Finding {
		return emit.OnNode(node, findings.DiskSlow, phrase.Of("node %d is slow", node), phrase.Next("check", "check"))
	}

	w := healthy(1)
	w.stop(5)
	w[1].Findings = []protocol.Finding{bare(slow(1))}
	w[2].Findings = []protocol.Finding{Foreign(5), bare(slow(2))}
	w[3].Findings = []protocol.Finding{slow(3)}
	checkTexts(t, w.mergeAt(4),
		"node 1 is slow", Foreign(5).Text, "node 2 is slow", "node 3 is slow", "too few working replicas in group 0")
}

func checkTexts(t *testing.T, view *protocol.Status, want ...string) {
	t.Helper()
	var got []string
	for _, f := range view.Findings {
		got = append(got, f.Text)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A restore would throw away the writes that the repair is about to bring back.
func TestOnlyAKeyspaceThatWillHaveAMajorityIsToldToWait(t *testing.T) {
	for _, c := range []struct {
		out, fetching wire.NodeID
		wait          bool
	}{{2, 1, true}, {2, 2, true}, {3, 1, false}} {
		w := healthy(1)
		for at := range w {
			w.group(at).Kind = catalog.KeyspaceKind
		}
		for at := wire.NodeID(1); at <= c.out; at++ {
			w.setUnhealthy(at, at, protocol.ReplicaOutOfService)
			if at <= c.fetching {
				w.group(at).Replicas[0].Reason = protocol.ReasonBorrowing
			}
		}
		f := w.mergeAt(4).Findings[0]
		if f.Code != "majority_out_of_service" ||
			strings.Contains(f.Text, "being repaired") != c.wait ||
			strings.Contains(f.Next, "restore") == c.wait {
			t.Errorf("%d are out of service and %d fetch state: the first finding is %+v", c.out, c.fetching, f)
		}
	}
}

func TestNoRepairIsPromisedFromAReplicaThatIsTooFarBehind(t *testing.T) {
	name := strings.Repeat("n", 63)
	for want, edit := range map[string]func(testCluster){
		"restore_outdated": func(testCluster) {},
		// A restart may bring back a recent state at node 3.
		"restore_keyspace":            func(w testCluster) { w.group(3).Replicas[0].Reason = "its disk is full" },
		"start_then_restore_keyspace": func(w testCluster) { w.stop(1) },
	} {
		w := healthy(1)
		for at := range w {
			w.group(at).Kind = catalog.KeyspaceKind
			w[at].Keyspaces = []protocol.KeyspaceStatus{{Name: name, Group: 1}}
		}
		for _, at := range []wire.NodeID{2, 3} {
			w.setUnhealthy(at, at, protocol.ReplicaOutOfService)
			w.group(at).Replicas[0].Reason = protocol.ReasonPeersBehind
		}
		edit(w)
		f, _ := findingOf(w.mergeAt(4), findings.MajorityOutOfService)
		if f.Facts.Step != want || !strings.Contains(f.Text+f.Next, "recent enough") {
			t.Errorf("want the step %s: %+v", want, f)
		}
		if want == "restore_outdated" && !strings.HasSuffix(f.Next, name+" --from left.db`") {
			t.Errorf("the advice is cut: %s", f.Next)
		}
	}
}

func TestReplacedKeyspaceIsToldToBeSaved(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
		w[at].Keyspaces = []protocol.KeyspaceStatus{{Name: "a-replaced-1", Group: 1}}
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.group(2).Replicas[0].Reason = protocol.ReasonBorrowing // nobody waits for that any more
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	f := w.mergeAt(4).Findings[0]
	if f.Code != "majority_out_of_service" || !strings.Contains(f.Next, "`flotilla keyspace export a-replaced-1 ") {
		t.Errorf("the first finding is %+v", f)
	}
	// An export needs a replica in service.
	if !strings.Contains(f.Next, "`flotilla offline save`") {
		t.Errorf("the advice is %q", f.Next)
	}
}

// The replica on the stopped node may be the intact one, and have writes that the backup lacks.
func TestStoppedNodeIsStartedBeforeARestore(t *testing.T) {
	w := healthy(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	w.stop(1)
	f := w.mergeAt(4).Findings[0]
	if f.Code != "majority_out_of_service" || !strings.HasPrefix(f.Next, "first start their nodes that are down") {
		t.Errorf("the first finding is %+v", f)
	}
}

func TestRemovedNodeIsNotToBeStartedBeforeARestore(t *testing.T) {
	w := healthy(1)
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	w.stop(1)
	for at := range w {
		w.group(at).Kind = catalog.KeyspaceKind
		w[at].Nodes[0].State = "removed"
	}
	if f, _ := findingOf(w.mergeAt(4), findings.MajorityOutOfService); f.Facts.Step != "restore_keyspace" {
		t.Errorf("the finding is %+v", f)
	}
}

func TestManyFindingsOfOneKindHideNoOther(t *testing.T) {
	w, act := healthy(1), phrase.Next("act", "act")
	for i := range 2 * protocol.MaxFindings {
		w[1].Findings = append(w[1].Findings, emit.Finding(findings.PasswordsLockedOut, phrase.Of("tenant %d", i), act))
	}
	w[2].Findings = []protocol.Finding{emit.Finding(findings.ReplacedKept, phrase.Words("kept"), act)}
	found := w.mergeAt(1).Findings
	if last := found[len(found)-1]; len(found) != protocol.MaxFindings || last.Code != findings.ReplacedKept.Code {
		t.Errorf("%d findings, of which the last is %+v", len(found), last)
	}
}

func TestRevertedNodeIsToldWhatToDoIfItStaysOut(t *testing.T) {
	w := healthy(1)
	w.stop(5)
	w[1].Findings = []protocol.Finding{Reverted(5)}
	if f, _ := findingOf(w.mergeAt(1), findings.NodeReverted); !strings.Contains(f.Next, "--join and --start-empty") {
		t.Errorf("the advice is: %s", f.Next)
	}
}

// A replica whose log cannot be read at a start knows no term and no members. Node 1 is down and is
// to be replaced, but may have the only intact replica.
func TestGroupWhoseLogsAreUnreadableIsOutOfService(t *testing.T) {
	w := healthy(1)
	for at := range w {
		*w.group(at) = protocol.GroupStatus{ID: 1, Kind: catalog.KeyspaceKind, WantedVoters: []wire.NodeID{2, 3, 4}}
	}
	w.setUnhealthy(2, 2, protocol.ReplicaOutOfService)
	w.setUnhealthy(3, 3, protocol.ReplicaOutOfService)
	w.stop(1)

	members := wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
	known := &catalog.View{Groups: []catalog.Group{{ID: 0}, {ID: 1, Members: members}}}
	others := []*protocol.Status{w[3], w[4], w[5]}
	f := Merge(known, w[2], others, map[wire.NodeID]error{1: ErrNoAnswer}).Findings[0]
	if f.Code != "majority_out_of_service" || !strings.HasPrefix(f.Next, "first start their nodes that are down") {
		t.Errorf("the first finding is %+v", f)
	}
}
