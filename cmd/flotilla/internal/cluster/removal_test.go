package cluster

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"

	"github.com/google/go-cmp/cmp"
)

// An operator who removes a node by force is told which groups lose a replica, and which their
// majority.
func TestForcedRemovalListsEachLoss(t *testing.T) {
	st := client.Status{
		Nodes: []client.NodeStatus{
			{ID: 1, State: "up"},
			{ID: 2, State: "draining"},
			{ID: 3, State: "down"},
			{ID: 4, State: "down"},
			{ID: 5, State: "up"},
		},
		Groups: []client.GroupStatus{
			{ID: 0, Voters: []wire.NodeID{1, 2, 3}},
			{ID: 1, Voters: []wire.NodeID{3, 4, 5}},
			{ID: 2, Voters: []wire.NodeID{1, 2}, Learners: []wire.NodeID{3}},
			{ID: 3, Voters: []wire.NodeID{1}},
		},
	}
	replica := func(group, node int) string {
		return fmt.Sprintf("group %d loses its replica on node %d at once, without another in its place", group, node)
	}
	majority := func(group, node int) string {
		return fmt.Sprintf("group %d loses its quorum permanently, and what only node %d had is lost", group, node)
	}
	for node, want := range map[wire.NodeID][]string{
		3: {replica(0, 3), majority(1, 3), replica(2, 3)}, // group 1 has lost it already
		1: {majority(0, 1), majority(2, 1), majority(3, 1)},
		2: {majority(0, 2), majority(2, 2)},
		9: nil,
	} {
		if diff := cmp.Diff(want, forcedRemovalLosses(st, node)); diff != "" {
			t.Errorf("node %d: %s", node, diff)
		}
	}
}

func TestForcedRemovalNamesADetour(t *testing.T) {
	detour := protocol.Finding{Code: findings.PathDetour.Code, From: 1, To: 2}
	detour.Facts.Subject = 3
	st := client.Status{Findings: []protocol.Finding{detour}}
	want := []string{"nodes 1 and 2 lose their detour through node 3, " +
		"and each may then fail requests for the keyspaces that the other leads"}
	if diff := cmp.Diff(want, forcedRemovalLosses(st, 3)); diff != "" {
		t.Error(diff)
	}
}

func TestDrainRefusesShortage(t *testing.T) {
	for states, refused := range map[string]bool{
		"up up up":          true,
		"down up up":        true,
		"up up up down":     true,
		"up up up draining": true,
		"up up up removed":  true,
		"up up up up":       false,
		"down up up up":     false,
		"draining up up":    false,
	} {
		st := client.Status{Groups: []client.GroupStatus{{ID: 1, WantedVoters: []wire.NodeID{1, 2, 3}}}}
		for i, state := range strings.Fields(states) {
			st.Nodes = append(st.Nodes, client.NodeStatus{ID: wire.NodeID(i + 1), State: state})
		}
		if err := refuseShortage(st, 1); (err != nil) != refused {
			t.Errorf("the first of %s: %v", states, err)
		}
	}
}
