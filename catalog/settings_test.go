package catalog

import (
	"strings"
	"testing"
	"time"
)

func TestSettingsAndZonesAreKept(t *testing.T) {
	c, path := bootstrapped(t)
	cluster := GroupSettings{Replication: 5, LeaderZones: []string{"a", "b"}, ReplaceAfter: 60, Maintenance: nodes(2)}
	own := GroupSettings{Replication: 1, ReadReplicas: 1}
	wantOutcomes(
		t,
		apply(t, c, 1, keyspace("k"), SetGroupSettings{Settings: cluster}, SetZone{1, "a"}),
		Done,
		RefusedInvalid,
		RefusedInvalid,
	)
	wantOutcomes(
		t,
		apply(
			t,
			c,
			1,
			Upgrade{Seen: nodes(1, 2, 3)},
			SetGroupSettings{Settings: cluster},
			SetGroupSettings{Settings: cluster},
			SetGroupSettings{Settings: GroupSettings{Replication: 2}},
		),
		Done,
		Done,
		Unchanged,
		RefusedVersion,
	)
	wantOutcomes(
		t,
		apply(
			t,
			c,
			1,
			SetGroupSettings{ID: 1, Settings: own},
			SetGroupSettings{ID: 9, Settings: own},
			SetGroupSettings{ID: 3, Settings: cluster},
			SetGroupSettings{ID: 3, Settings: own},
		),
		RefusedInvalid,
		RefusedUnknown,
		RefusedInvalid,
		Done,
	)
	wantOutcomes(
		t,
		apply(t, c, 1, SetZone{1, "a"}, SetZone{1, "a"}, SetZone{2, "no zone"}, SetZone{9, "a"}),
		Done,
		Unchanged,
		RefusedInvalid,
		RefusedUnknown,
	)
	apply(t, c, 1, PlaceGroup{ID: 3, Voters: nodes(1), Learners: nodes(2)}, RegisterNode{
		ID:         1,
		Generation: 7,
		Addr:       "a:1",
		Version:    MarkVersion(""),
	})

	wantRoundTrips(t, c, path)
	c = open(t, path, Options{})
	v := c.View()
	plain, _ := v.FindGroup(1)
	k, _ := v.FindGroup(3)
	if !v.ClusterSettings().Equal(cluster) || v.ReplicationOf(&plain) != 5 || v.ReplicationOf(&k) != 1 ||
		v.ReplaceAfter() != time.Minute || v.Topology.Nodes[0].Zone != "a" {
		t.Errorf("the cluster has %+v, the keyspace %+v, and the nodes are %+v", v.ClusterSettings(), k.Settings, v.Topology.Nodes)
	}

	apply(t, c, 1, SetGroupSettings{ID: 3, Was: own})
	k, _ = c.View().FindGroup(3)
	if len(k.Learners) > 0 {
		t.Errorf("without a setting for read replicas, the keyspace keeps %v", k.Learners)
	}
}

func TestOnlyNewClustersReplaceNodesUnasked(t *testing.T) {
	for first, want := range map[string]time.Duration{"0.2": 0, MarkVersion("0.3"): defaultReplaceAfter} {
		c, path := bootstrapped(t)
		self := c.View().Identity
		register := func(version string) {
			wantOutcomes(
				t,
				apply(t, c, 1, RegisterNode{
					ID:         self.NodeID,
					Generation: self.Generation,
					Addr:       "a:1",
					Version:    c.View().VersionToRegister(version),
				}),
				Done,
			)
		}
		register(first)
		register(MarkVersion(strings.Repeat("4", maxVersion)))
		wantRoundTrips(t, c, path)
		if v := open(t, path, Options{}).View(); v.ReplaceAfter() != want || v.Upgraded {
			t.Errorf("founded by %s: nodes are replaced after %v, want %v; the gate is passed: %v",
				first, v.ReplaceAfter(), want, v.Upgraded)
		}
	}
}
