package headroom

import (
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/state"
	"flotilla/raft/wire"
)

var now = time.Unix(1_800_000_000, 0)

func filled[T any](n int, element T) []T { return slices.Repeat([]T{element}, n) }

func TestEachLimitIsAFindingFrom80Percent(t *testing.T) {
	const future = 1 << 40
	limits := map[string]struct {
		near int // the least use that is 80%
		fill func(v *catalog.View, n int)
		want string
	}{
		"revocations": {8000, func(v *catalog.View, n int) {
			v.Groups[0].Access.Revoked = append(filled(n, catalog.Revocation{Until: future}), catalog.Revocation{})
		}, "10000 revocations"},
		"revoked_names": {3355444, func(v *catalog.View, n int) {
			v.Groups[0].Access.RevokedNames = []string{strings.Repeat("p", n)}
		}, "4 MiB for the revocations"},
		"groups": {13108, func(v *catalog.View, n int) { v.Imports = make([]catalog.Import, n-len(v.Groups)) }, "16384 keyspaces"},
		"nodes":  {103, func(v *catalog.View, n int) { v.Topology.Nodes = make([]catalog.Node, n) }, "128 nodes"},
		"node_ids": {3277, func(v *catalog.View, n int) {
			v.Topology.Nodes = filled(n, catalog.Node{State: catalog.NodeRemoved})
		}, "4096 node ids"},
		"lost_nodes": {205, func(v *catalog.View, n int) { v.Groups[0].Recovery.Gone = make([]wire.NodeID, n) }, "256 nodes that recoveries"},
		"trusted_cas": {3355444, func(v *catalog.View, n int) {
			v.Groups[1].Access.Authorities = []catalog.Authority{catalog.Authority(strings.Repeat("c", n))}
		}, "4 MiB for the CAs"},
		"keyspace_cas": {
			13,
			func(v *catalog.View, n int) { v.Groups[1].Access.Authorities = make([]catalog.Authority, n) },
			"16 CAs that keyspace a",
		},
		"join_tokens": {52, func(v *catalog.View, n int) {
			v.Tokens = append(filled(n, catalog.Token{Expires: future}), catalog.Token{})
		}, "64 join tokens"},
		"missing": {3277, func(v *catalog.View, n int) { v.Groups[0].Missing = make([]catalog.Missing, n) }, "4096 records"},
	}
	for _, l := range OfCluster(&catalog.View{}, now) {
		c, tested := limits[l.label]
		if !tested {
			t.Fatalf("%s has no case", l.label)
		}
		v := &catalog.View{Groups: []catalog.Group{{}, {ID: 1, Name: "a"}}}
		c.fill(v, c.near-1)
		if Findings(OfCluster(v, now)...) != nil {
			t.Errorf("%s is a finding at %d", l.label, c.near-1)
		}
		c.fill(v, c.near)
		got := Findings(OfCluster(v, now)...)
		if len(got) != 1 || !strings.Contains(got[0].Text, c.want) || got[0].Next == "" {
			t.Errorf("%s at %d: %+v", l.label, c.near, got)
		}
	}

	got := Findings(OfUsers("a", state.MaxAuth/2), OfUsers("b", state.MaxAuth))
	if len(got) != 1 || got[0].Text != "100% of a fixed limit is used: 16 MiB for the users and roles of keyspace b" {
		t.Errorf("users: %+v", got)
	}
}
