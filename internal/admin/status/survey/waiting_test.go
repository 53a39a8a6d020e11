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

// tellToWait stops a node, and has node 4 report that it waits.
func (w testCluster) tellToWait(id wire.NodeID) {
	w.stop(id)
	w[4].Findings = append(w[4].Findings, emit.About(id, findings.DiskAwaited, phrase.Of("node %d", id), phrase.Step{}))
}

func findingOf(st *protocol.Status, kind *findings.Kind) (_ protocol.Finding, found bool) {
	i := slices.IndexFunc(st.Findings, func(f protocol.Finding) bool { return f.Code == kind.Code })
	if i < 0 {
		return protocol.Finding{}, false
	}
	return st.Findings[i], true
}

func TestOneCommandCoversTheNodesThatWaitAndThoseThatAreDown(t *testing.T) {
	w := healthy(1)
	w.tellToWait(2)
	w.tellToWait(3)
	w.stop(5)
	st := w.mergeAt(1)
	for _, kind := range []*findings.Kind{findings.DiskAwaited, findings.GroupLeaderless, findings.CatalogWithoutMajority} {
		f, _ := findingOf(st, kind)
		if !strings.HasSuffix(f.Next, "`flotilla cluster recover --gone 5 --lost-disk 2,3`") ||
			!strings.Contains(f.Next, findings.CutOffCaution) {
			t.Errorf("%s advises: %s", kind.Code, f.Next)
		}
	}
	if f, _ := findingOf(st, findings.NodeDown); f.Text != "no contact with node 5" {
		t.Errorf("the finding about nodes that are down is %q", f.Text)
	}
}

func TestAdviceFitsWithManyWaitingNodes(t *testing.T) {
	m := merger{catalog: &catalog.View{}, view: &protocol.Status{Nodes: []protocol.NodeStatus{{ID: 1, State: "down"}}}}
	var waiting []wire.NodeID
	for id := range wire.NodeID(100) {
		waiting = append(waiting, id+2)
		if text := m.waitingStep(waiting).String(); len(text) > protocol.MaxTextBytes {
			t.Fatalf("too long: %s", text)
		}
	}
}

// Nodes 2 and 3 have rejoined without their replicas of group 1.
func TestEmptyMajorityIsNotRebuilding(t *testing.T) {
	w := healthy(1)
	for _, id := range []wire.NodeID{2, 3} {
		*w.group(id) = protocol.GroupStatus{ID: 1, Voters: []wire.NodeID{1, 2, 3}}
		w[id].Findings = []protocol.Finding{emit.OnNode(id, findings.Rebuilding, phrase.Of("node %d", id), phrase.Step{})}
	}
	known := &catalog.View{Groups: []catalog.Group{{ID: 0}, {ID: 1, Lost: []wire.NodeID{2, 3}}}}
	st := Merge(known, w[1], []*protocol.Status{w[2], w[3], w[4], w[5]}, nil)

	leaderless, _ := findingOf(st, findings.GroupLeaderless)
	_, rebuilding := findingOf(st, findings.Rebuilding)
	if rebuilding || !strings.HasSuffix(leaderless.Next, "`flotilla cluster recover`") {
		t.Errorf("the findings are %+v", st.Findings)
	}
}
