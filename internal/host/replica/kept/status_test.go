package kept

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

const shop = wire.GroupID(1)

// threeNodes returns node 1's catalog of a cluster whose keyspace shop has three voters.
func threeNodes() *catalog.View {
	v := &catalog.View{Born: true, Identity: catalog.Identity{ClusterID: wire.ClusterID{1}, NodeID: 1}}
	for id := range wire.NodeID(3) {
		v.Topology.Nodes = append(v.Topology.Nodes,
			catalog.Node{ID: id + 1, Generation: wire.Generation(id + 11), State: catalog.NodeActive})
	}
	members := wire.Membership{Voters: []wire.NodeID{1, 2, 3}}
	v.Groups = []catalog.Group{
		{ID: wire.MetadataGroup, Members: members},
		{ID: shop, Kind: catalog.KeyspaceKind, Name: "shop", Tenant: 7, Members: members},
	}
	return v
}

func foundAgain(v *catalog.View) {
	for i := range v.Topology.Nodes {
		v.Topology.Nodes[i].Generation += 100
	}
}

func deleteShop(v *catalog.View) { v.Groups[shop] = catalog.Group{ID: shop, Deleted: true} }

func TestStatusNeverOverstatesTheCluster(t *testing.T) {
	type view = *catalog.View
	for name, c := range map[string]struct {
		change    func(now view)
		NoCatalog bool
		want      ops.AsideStatus
	}{
		"only this node has rejoined": {change: func(view) {}, want: ops.AsideContinued},
		"another voter is removed": {
			change: func(v view) { v.Topology.Nodes[1].State = catalog.NodeRemoved },
			want:   ops.AsideReplaced,
		},
		"another voter has a new disk": {
			change: func(v view) { v.Topology.Nodes[1].Generation++ },
			want:   ops.AsideReplaced,
		},
		"another replica is rebuilt": {
			change: func(v view) { v.Groups[shop].Since = []catalog.Since{{Node: 2, Index: 40}} },
			want:   ops.AsideReplaced,
		},
		"a restore has replaced it": {
			change: func(v view) { v.Groups[shop].Name, v.Groups[shop].Until = "shop-replaced-1", 1 },
			want:   ops.AsideReplaced,
		},
		"the replaced keyspace has expired": {
			change: func(v view) {
				deleteShop(v)
				v.Groups = append(v.Groups, catalog.Group{ID: 2, Name: "shop", Tenant: 7})
			},
			want: ops.AsideReplaced,
		},
		"the cluster is restored": {
			change: func(v view) { v.Identity.ClusterID[0]++ },
			want:   ops.AsideReplaced,
		},
		"it is deleted": {change: deleteShop, want: ops.AsideDeleted},
		"all replicas are lost": {
			change: func(v view) { v.Groups[shop].Lost = []wire.NodeID{1, 2, 3} },
			want:   ops.AsideNoReplica,
		},
		"the catalog has lost it": {change: func(v view) { v.Groups = v.Groups[:1] }, want: ops.AsideUnknown},
		"a cluster that was founded again has the same name and id": {
			change: func(v view) {
				foundAgain(v)
				v.Groups[shop].Tenant++
			},
			want: ops.AsideUnknown,
		},
		"a cluster that was founded again has deleted that id": {
			change: func(v view) {
				foundAgain(v)
				deleteShop(v)
			},
			want: ops.AsideUnknown,
		},
		"the folder has no catalog": {change: func(view) {}, NoCatalog: true, want: ops.AsideUnchecked},
		"the folder has no catalog, and the cluster no replica": {
			change:    func(v view) { v.Groups[shop].Lost = []wire.NodeID{1, 2, 3} },
			NoCatalog: true,
			want:      ops.AsideNoReplica,
		},
	} {
		then, now := threeNodes(), threeNodes()
		now.Topology.Nodes[0].Generation = 99
		c.change(now)
		if c.NoCatalog {
			then = nil
		}
		got := (&cluster{now: now, hasKeyspaces: true}).judge(heldGroup{id: shop}, then)
		if want := (ops.AsideGroup{ID: shop, Keyspace: "shop", Status: c.want}); got != want {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestGroupThatNoCatalogHasGetsAName(t *testing.T) {
	for hasKeyspaces, name := range map[bool]string{true: "group-9", false: ""} {
		got := (&cluster{now: threeNodes(), hasKeyspaces: hasKeyspaces}).judge(heldGroup{id: 9}, nil)
		if want := (ops.AsideGroup{ID: 9, Keyspace: name, Status: ops.AsideUnknown}); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	}
}

func TestStrayIsNotTakenForALaterGroupWithItsID(t *testing.T) {
	then := threeNodes()
	then.Groups = then.Groups[:1]
	got := (&cluster{now: threeNodes(), hasKeyspaces: true}).judge(heldGroup{id: shop, hasKeyspaceFile: true}, then)
	if want := (ops.AsideGroup{ID: shop, Keyspace: "group-1", Status: ops.AsideUnknown}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestFilterFindsATenantUnderEachOfItsNames(t *testing.T) {
	f := newFilter(ops.AsideQuery{Keyspaces: []string{"shop"}, Groups: []wire.GroupID{8, 9}}, threeNodes())
	item := ops.Aside{Groups: []ops.AsideGroup{
		{ID: shop, Keyspace: "its-earlier-name"},
		{ID: 4, Keyspace: "shop"},
		{ID: 5, Keyspace: "shop-replaced-5"},
		{ID: 6, Keyspace: "shopping"},
		{ID: 8, Keyspace: "group-8"},
		{ID: 9, Keyspace: "of-another-cluster", Status: ops.AsideUnknown},
	}}
	var want []ops.AsideGroup
	for _, id := range []wire.GroupID{shop, 4, 5, 8} {
		want = append(want, ops.AsideGroup{ID: id, Keyspace: "shop"})
	}
	if !f.narrow(&item, &contents{}) || !slices.Equal(item.Groups, want) {
		t.Errorf("got %v, want %v", item.Groups, want)
	}
	if f.narrow(&ops.Aside{}, &contents{}) || !f.narrow(&ops.Aside{Problem: "unreadable"}, nil) {
		t.Error("an item without the tenant must be selected if, and only if, it could not be read")
	}
}

func TestFilterFindsALogThatMayKeepATenantsOldEntries(t *testing.T) {
	f := newFilter(ops.AsideQuery{Keyspaces: []string{"shop"}}, threeNodes())
	beforeShop := threeNodes()
	beforeShop.Groups = beforeShop.Groups[:1]
	for then, want := range map[*catalog.View]bool{threeNodes(): true, nil: true, beforeShop: false} {
		if got := f.narrow(&ops.Aside{}, &contents{hasNodesLog: true, catalog: then}); got != want {
			t.Errorf("with the catalog %v, the folder is selected: %v", then, got)
		}
	}
}
