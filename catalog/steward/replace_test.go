package steward

import (
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Node 1 asks node 3 to let it empty its disk, before group 0 has heard of another damaged replica.
func TestDiskIsKeptWhileAnotherReplicaIsDamaged(t *testing.T) {
	view := &catalog.View{Groups: []catalog.Group{catalog.Group{ID: 1, Voters: []wire.NodeID{1, 2, 3}}.Founded()}}
	for name, c := range map[string]struct {
		here Replica
		kept bool
	}{
		"all is well":           {Replica{Leads: true, Refusing: []wire.NodeID{1}}, false},
		"damaged here":          {Replica{Out: true, Damaged: true}, true},
		"without a state here":  {Replica{Out: true, Stateless: true}, true},
		"refusing its leader":   {Replica{Leads: true, Refusing: []wire.NodeID{2}}, true},
		"refusing its vote":     {Replica{Leaderless: true, Refusing: []wire.NodeID{2}}, true},
		"refused long ago":      {Replica{Refusing: []wire.NodeID{2}}, false},
		"stopped by a bad call": {Replica{Out: true, Leaderless: true, Refusing: []wire.NodeID{2}}, false},
	} {
		err := canReplace(view, 1, 3, func(wire.NodeID) bool { return true }, func(wire.GroupID) (Replica, bool) {
			return c.here, true
		})
		if (err != nil) != c.kept {
			t.Errorf("%s: %v", name, err)
		}
	}
}
