package catalog

import (
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// withSuccessor returns an upgraded catalog in which group 3 is the keyspace a, and group 4 its
// successor next.
func withSuccessor(t *testing.T) (*Catalog, string) {
	t.Helper()
	c, path := bootstrapped(t)
	apply(t, c, 1, RegisterNode{ID: 1, Generation: 5, Addr: "a:1"}, keyspace("a"), BeginImport{
		Kind:  KeyspaceKind,
		Node:  1,
		Token: 1,
		Name:  "next",
	})
	end := EndImport{ID: 4, Token: 1, Made: true, Until: 100}
	wantOutcomes(t, apply(t, c, 1, end, Upgrade{Seen: nodes(1, 2, 3)}, end), RefusedInvalid, Done, Done)
	return c, path
}

func wantSetAside(t *testing.T, c *Catalog, id wire.GroupID, name string, until int64) {
	t.Helper()
	if g := group(t, c, id); g.Name != name || g.Until != until || !g.Access.Equal(Access{Suspended: true}) {
		t.Errorf("group %d does not stand aside as %s until %d: %+v", id, name, until, g)
	}
}

func TestAccessAndSettingsFollowTheNameAtASwap(t *testing.T) {
	c, path := withSuccessor(t)
	wantSetAside(t, c, 4, "next", 100) // from its first moment, since its node may die at any time
	groupSettings := GroupSettings{ReadReplicas: 1, AuditWrites: true}
	swap := Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200}
	wantOutcomes(
		t,
		apply(t, c, 1, SetGroupSettings{ID: 3, Settings: GroupSettings{ReadReplicas: 1}}, PrepareSwap{4, "a"}, PrepareSwap{4, "a"}),
		Done,
		Done,
		Unchanged,
	)
	if g := group(t, c, 4); g.Settings.ReadReplicas != 1 {
		t.Errorf("the successor has the settings %+v", g.Settings)
	}

	apply(
		t,
		c,
		1,
		Trust{3, []Authority{"x"}},
		SetOpen{3, true},
		SetSuspended{3, true},
		SetGroupSettings{3, GroupSettings{ReadReplicas: 1}, groupSettings},
	)
	before := c.View()
	wantOutcomes(t, apply(t, c, 1, swap, swap, PrepareSwap{4, "a"}), Done, Unchanged, Unchanged)
	wantSetAside(t, c, 3, "was", 200)
	g := group(t, c, 4)
	if g.Until != 0 ||
		!g.Settings.Equal(groupSettings) ||
		!g.Access.Equal(Access{Open: true, Authorities: []Authority{"x"}, Suspended: true}) {
		t.Errorf("the successor has become %+v", g)
	}

	was, now := before.Keyspaces(), c.View().Keyspaces()
	if !slices.Equal(was, []Keyspace{{"a", 3}, {"next", 4}}) || !slices.Equal(now, []Keyspace{{"a", 4}, {"was", 3}}) {
		t.Errorf("the names were %v and are %v", was, now)
	}
	wantRoundTrips(t, c, path)
}

func TestASwapTakesOnlyWhatItWasMeantFor(t *testing.T) {
	c, _ := withSuccessor(t)
	apply(t, c, 1, keyspace("b"), BeginImport{Kind: KeyspaceKind, Node: 1, Token: 2, Name: "coming"})
	before := c.View().Topology.Version
	wantOutcomes(t, apply(t, c, 1,
		Swap{ID: 4, Old: 0, Name: "a", OldName: "was", Until: 1},
		Swap{ID: 4, Old: 5, Name: "a", OldName: "was", Until: 1},
		Swap{ID: 4, Old: 3, Name: "a", OldName: "b", Until: 1},
		Swap{ID: 4, Old: 6, Name: "coming", OldName: "was", Until: 1},
		Swap{ID: 5, Old: 3, Name: "a", OldName: "was", Until: 1},
		PrepareSwap{5, "a"},
		Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 0},
		Swap{ID: 4, Old: 3, Name: "a", OldName: "-", Until: 1},
		Swap{ID: 1, Old: 3, Name: "a", OldName: "was", Until: 1},
	), RefusedVersion, RefusedVersion, RefusedName, RefusedName, RefusedInvalid, RefusedInvalid,
		RefusedInvalid, RefusedInvalid, RefusedUnknown)
	if c.View().Topology.Version != before {
		t.Error("a refusal has changed the catalog")
	}
	wantOutcomes(t, apply(t, c, 1, Swap{ID: 4, Old: 0, Name: "free", OldName: "was", Until: 1}), Done)
	if g := group(t, c, 4); g.Name != "free" || g.Until != 0 || !g.Access.IsZero() {
		t.Errorf("under a free name: %+v", g)
	}
}

func TestDiscardKeepsWhatHasTheRealName(t *testing.T) {
	c, _ := withSuccessor(t)
	wantOutcomes(
		t,
		apply(
			t,
			c,
			1,
			Discard{ID: 3, Name: "a"},
			Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200},
			Discard{ID: 4, Name: "next"},
			Discard{ID: 4, Name: "a"},
			Discard{ID: 3, Name: "a"},
			Discard{ID: 3, Name: "was"},
		),
		RefusedVersion,
		Done,
		RefusedVersion,
		RefusedVersion,
		RefusedVersion,
		Done,
	)
	v := c.View()
	if !slices.Equal(v.Keyspaces(), []Keyspace{{"a", 4}}) || v.HadTenant("was") || v.HadTenant("a") {
		t.Errorf("the keyspaces are %v, and the former ones %v", v.Keyspaces(), v.accessOf(0).Former)
	}
}

func someBackup() Backup {
	return Backup{"s3://b/p", "https://s3.test", "r", "/c", []string{"age1x", "age1y"}, 86400, 3600, 1 << 63, "", 0}
}

func TestTheBackupIsKeptAtLevel3(t *testing.T) {
	c, path := bootstrapped(t)
	set := SetBackup{someBackup()}
	wantOutcomes(t, apply(t, c, 1, set, Upgrade{Seen: nodes(1, 2, 3)}, set, set), RefusedInvalid, Done, Done, Unchanged)
	wantRoundTrips(t, c, path)
	c = open(t, path, Options{})
	if !c.View().Backup().Equal(set.Backup) {
		t.Errorf("after a restart: %+v", c.View().Backup())
	}
	apply(t, c, 1, SetBackup{})
	if !c.View().Backup().IsZero() {
		t.Errorf("after its end: %+v", c.View().Backup())
	}
}

func TestGoldenSwapsAndBackup(t *testing.T) {
	checkGoldenChanges(
		t,
		"commands-swap",
		EndImport{ID: 4, Token: 1, Made: true, Until: 100},
		PrepareSwap{4, "a"},
		Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200},
		Discard{ID: 3, Name: "was"},
		SetBackup{someBackup()},
		SetBackup{},
	)
	s := goldenView()
	s.Format, s.Upgraded = formatUpgraded, true
	s.Groups[0].Until, s.Groups[1].Backup = 200, someBackup()
	checkGoldenState(t, "state-swap", s)
}

func TestTenantIDOutlastsOnlyARestore(t *testing.T) {
	tenantOf := func(generation wire.Generation, top level.Level, changes ...Change) uint64 {
		v := View{Born: true, Upgraded: true, Finalized: top, Groups: []Group{{Voters: nodes(1)}}}
		v.Topology.Nodes = []Node{{ID: 1, State: NodeActive, Generation: generation}}
		for _, c := range append([]Change{CreateGroup{Kind: KeyspaceKind, Name: "a", Voters: nodes(1)}}, changes...) {
			next, results, err := v.After(v.Applied+1, []Command{{Index: v.Applied + 1, Data: c.Append(nil)}})
			if r, _ := ParseResult(results[0]); err != nil || r.Outcome != Done {
				t.Fatalf("%+v: %v, %v", c, r.Outcome, err)
			}
			v = next
		}
		id, _ := v.Keyspace("a")
		return v.TenantOf(id)
	}
	restore := []Change{
		BeginImport{Kind: KeyspaceKind, Node: 1, Token: 1, Name: "next"},
		EndImport{ID: 2, Token: 1, Made: true, Until: 1},
		Swap{ID: 2, Old: 1, Name: "a", OldName: "was", Until: 1},
	}
	first := tenantOf(5, level.Version05)
	for name, x := range map[string]struct {
		got  uint64
		same bool
	}{
		"restored":           {tenantOf(5, level.Version05, restore...), true},
		"created again":      {tenantOf(5, level.Version05, DeleteGroup{ID: 1}, CreateGroup{Kind: KeyspaceKind, Name: "a", Voters: nodes(1)}), false},
		"bootstrapped again": {tenantOf(6, level.Version05), false},
		"given back":         {tenantOf(6, level.Version05, SetTenant{ID: 1, Tenant: first}), true},
	} {
		if (x.got == first) != x.same {
			t.Errorf("%s: %x, and at first %x", name, x.got, first)
		}
	}
	if got := tenantOf(5, level.Numbered); got != EtcdClusterID(wire.ClusterID{}, 1) {
		t.Errorf("at level 4, which cannot store it: %x", got)
	}
}
