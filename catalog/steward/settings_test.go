package steward

import (
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// fiveNodes has group 0 and a keyspace. Node n is in the zone "z" and n.
func fiveNodes() *catalog.View {
	v := &catalog.View{Upgraded: true, Settings: catalog.Settings{Replication: 3}}
	all := []wire.NodeID{1, 2, 3, 4, 5}
	for _, id := range all {
		v.Topology.Nodes = append(v.Topology.Nodes, catalog.Node{
			ID:    id,
			State: catalog.NodeActive,
			Zone:  "z" + id.String(),
		})
	}
	v.Groups = []catalog.Group{
		catalog.Group{Voters: all}.Founded(),
		catalog.Group{ID: 1, Name: "k", Voters: all[:3]}.Founded(),
	}
	return v
}

func TestValuesOfSettings(t *testing.T) {
	const wrong, unmet = "bad", "conflict"
	for _, c := range []struct {
		keyspace          bool
		name, value, want string
	}{
		{false, "replication", "5", "5"},
		{false, "replication", "6", unmet},
		{false, "replication", "0", wrong},
		{false, "replication", "default", wrong},
		{true, "replication", "default", "default"},
		{true, "read-replicas", "2", "2"},
		{true, "read-replicas", "3", unmet},
		{true, "read-replicas", "-1", wrong},
		{false, "leader-zones", "z2, z1,z2", "z1,z2"},
		{false, "leader-zones", "none", "none"},
		{false, "leader-zones", "", wrong},
		{false, "leader-zones", "z9", unmet},
		{false, "leader-zones", "z1,z2,z3,z4,z5", wrong},
		{true, "leader-zones", "none", wrong},
		{false, "replace-after", "90m", "1h30m"},
		{false, "replace-after", "10h", "10h"},
		{false, "replace-after", "610s", "10m10s"},
		{false, "replace-after", "off", "off"},
		{false, "replace-after", "15", wrong},
		{false, "replace-after", "0", wrong},
		{false, "remove-after", "90m", "1h30m"},
		{false, "remove-after", "off", "off"},
		{false, "remove-after", "0", wrong},
		{false, "remove-after", "1s", wrong},
		{false, "maintenance", "4,2,04", "2,4"},
		{false, "maintenance", "9", unmet},
		{false, "maintenance", "all", wrong},
	} {
		v := fiveNodes()
		g, s := v.Groups[0], clusterSettings[c.name]
		if c.keyspace {
			g, s = v.Groups[1], keyspaceSettings[c.name]
		}
		got := ""
		if err := s.set(v, &g, c.value); err != nil {
			got = map[wire.Code]string{wire.CodeBadRequest: wrong, wire.CodeConflict: unmet}[wire.CodeOf(err)]
		} else {
			got = s.show(v, &g)
		}
		if got != c.want {
			t.Errorf("%s %q gives %q, want %q", c.name, c.value, got, c.want)
		}
	}
}

func TestLongestSettingsFitAReply(t *testing.T) {
	v := fiveNodes()
	v.Groups[0].Wishes = catalog.Wishes{
		Replication: maxReplication, CountOnly: true, ReplaceAfter: uint64(maxReplaceAfter/time.Second) - 1,
		LeaderZones: slices.Repeat([]string{strings.Repeat("z", 63)}, catalog.MaxLeaderZones),
		Maintenance: slices.Repeat([]wire.NodeID{wire.MaxNodeID}, maxMaintenance),
	}
	if err := checkLength(v, &v.Groups[0], clusterSettings); err != nil {
		t.Errorf("what a cluster may have before its upgrade: %v", err)
	}
	v.Groups[0].Wishes.HistoryRevisions = 1_000_000
	if checkLength(v, &v.Groups[0], clusterSettings) == nil {
		t.Error("settings that exceed a reply are accepted")
	}
}

func TestNodeIsOverdueOnlyAfterAnUnbrokenAbsence(t *testing.T) {
	v, a := fiveNodes(), Absences{}
	v.Groups[0].Wishes.ReplaceAfter = 60
	for _, step := range []struct {
		second        int
		down, overdue []wire.NodeID
	}{
		{0, []wire.NodeID{4, 5}, nil},
		{30, []wire.NodeID{5}, nil},
		{40, []wire.NodeID{4, 5}, nil},
		{60, []wire.NodeID{4, 5}, []wire.NodeID{5}},
		{70, []wire.NodeID{2, 3, 4, 5}, nil}, // this node is cut off
		{200, []wire.NodeID{2, 3, 4, 5}, nil},
		{201, []wire.NodeID{2}, nil},
		{261, []wire.NodeID{2}, []wire.NodeID{2}},
	} {
		c := a.Observe(
			v,
			func(n wire.NodeID) bool { return !slices.Contains(step.down, n) },
			time.Unix(int64(step.second), 0),
		)
		if !slices.Equal(c.Down, step.down) || !slices.Equal(c.Overdue, step.overdue) {
			t.Errorf("at second %d: %+v, want %v overdue", step.second, c, step.overdue)
		}
	}
}
