package steward

import (
	"context"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Node 6 is dead, and has left its replica of the keyspace behind. It is absent after a minute, and
// remove-after is 100 seconds.
func TestDeadMemberIsRemovedOnceItHasHeldNothingForLongEnough(t *testing.T) {
	type ids = []wire.NodeID
	for name, row := range map[string]struct {
		edit func(*catalog.View)
		// down are the nodes that are down from second 100 to 110.
		down ids
		// dueAt is the second at which the node is due, or 0 for never.
		dueAt int
	}{
		"nothing else happens":  {dueAt: 160},
		"it is drained":         {edit: func(v *catalog.View) { v.Topology.Nodes[5].State = catalog.NodeDraining }, dueAt: 160},
		"another one restarts":  {down: ids{3, 6}, dueAt: 160},
		"it is back in between": {down: ids{}, dueAt: 270},
		"this node is cut off":  {down: ids{2, 3, 4, 5, 6}, dueAt: 270},
		"its group has no quorum": {
			edit: func(v *catalog.View) { v.Groups[1].Lost = ids{2} }, down: ids{3, 6}, dueAt: 210,
		},
		"a shared outage":     {edit: func(v *catalog.View) { v.Groups[1].Left = nil }, down: ids{2, 3, 6}, dueAt: 210},
		"remove-after off":    {edit: func(v *catalog.View) { v.Groups[0].Settings.RemoveAfter = 0 }},
		"replace-after off":   {edit: func(v *catalog.View) { v.Groups[0].Settings.ReplaceAfter = catalog.Never }},
		"maintenance":         {edit: func(v *catalog.View) { v.Groups[0].Settings.Maintenance = ids{6} }},
		"it never started":    {edit: func(v *catalog.View) { v.Topology.Nodes[5].State = catalog.NodeListed }},
		"it has a replica":    {edit: func(v *catalog.View) { v.Groups[1].Members.Learners = ids{6} }},
		"it is to get one":    {edit: func(v *catalog.View) { v.Groups[1].Voters = ids{1, 2, 6} }},
		"it votes in group 0": {edit: func(v *catalog.View) { v.Groups[0].Members.Voters = ids{1, 2, 6} }},
	} {
		c := newWatchedCluster()
		c.join()
		c.view.Groups[0].Settings.RemoveAfter = 100
		c.view.Groups[1].Left = []catalog.Since{{Node: 6, Index: 9}}
		if row.edit != nil {
			row.edit(c.view)
		}
		dueAt := 0
		for second := 0; second < 400 && dueAt == 0; second++ {
			c.down = ids{6}
			if row.down != nil && second >= 100 && second < 110 {
				c.down = row.down
			}
			c.pass(1)
			if slices.Contains(c.s.deadMembers.observe(c.view, &c.conditions, c.now), 6) {
				dueAt = second
			}
		}
		if dueAt != row.dueAt {
			t.Errorf("%s: due at second %d, want %d", name, dueAt, row.dueAt)
		}
	}
}

func TestDeadMemberStaysIfItReturnsJustThen(t *testing.T) {
	for name, row := range map[string]struct {
		meanwhile func(*memberOfFive)
		want      catalog.NodeState
	}{
		"nothing happens": {func(*memberOfFive) {}, catalog.NodeLeaving},
		"it connects":     {func(m *memberOfFive) { m.peers[4] = 5 }, catalog.NodeActive},
		"a peer reaches it": {func(m *memberOfFive) {
			m.peers[1] = 5
			m.cfg.ConnectedAt = func(context.Context, wire.NodeID) ([]wire.NodeID, error) { return []wire.NodeID{4}, nil }
		}, catalog.NodeActive},
		"the topology changes": {func(m *memberOfFive) { m.meta.view.Topology.Version++ }, catalog.NodeActive},
	} {
		m := newMemberOfFive(1, 2, 3)
		m.cfg.Administrable = func() error { return nil }
		m.meta.view.Topology.Version = 7
		row.meanwhile(m)
		err := m.removeDeadMember(t.Context(), removeDead{node: 4, version: 7})
		if n, _ := m.meta.View().Topology.Find(4); err != nil || n.State != row.want {
			t.Errorf("%s: the node is %v, want %v: %v", name, n.State, row.want, err)
		}
	}
}
