package server

import (
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"
)

func TestUnclearZonesAreAFinding(t *testing.T) {
	viewOf := func(zones string) *catalog.View {
		v := &catalog.View{}
		for i, zone := range strings.Split(zones, ",") {
			n := catalog.Node{ID: wire.NodeID(i + 1), State: catalog.NodeActive, Generation: 1, Zone: zone}
			v.Topology.Nodes = append(v.Topology.Nodes, n)
		}
		return v
	}
	textsOf := func(v *catalog.View) (texts []string) {
		for _, f := range placementFindings(v, nil) {
			if f.Code == findings.ZoneUnclear.Code {
				texts = append(texts, strings.TrimSuffix(f.Text, ", so the loss of one zone may cost a quorum"))
			}
		}
		return texts
	}
	for zones, want := range map[string][]string{
		",,":      nil,
		"a,b,c,a": nil,
		"a,b,c,":  {"other nodes have a zone, but not node 4"},
		"a,b,a,A": {"zones A, a differ only in case, and count as different"},
	} {
		if got := textsOf(viewOf(zones)); !slices.Equal(got, want) {
			t.Errorf("zones %q: got %q, want %q", zones, got, want)
		}
	}

	for _, state := range []catalog.NodeState{catalog.NodeListed, catalog.NodeDraining, catalog.NodeRemoved} {
		v := viewOf("a,b,c,")
		v.Topology.Nodes[3].State = state
		if got := textsOf(v); got != nil {
			t.Errorf("a node that is %v takes no replicas, yet: %q", state, got)
		}
	}
}
