package catalog

import (
	"fmt"
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// waysToLoseA take the name "a" from the keyspace 3 of atLevel.
var waysToLoseA = map[string]Change{
	"deleted":   deleteA,
	"set aside": keepA,
	"forced":    Discard{ID: 3, Name: "a", Force: true},
}

// waysToGetA return the commands that give the free name "a" to a keyspace of some provenance.
var waysToGetA = map[string]func(Provenance) []Change{
	"import": func(p Provenance) []Change {
		return []Change{
			BeginImport{Kind: KeyspaceKind, Node: 1, Token: 2, Name: "a", Provenance: p},
			EndImport{ID: 5, Token: 2, Made: true},
		}
	},
	"swap": func(p Provenance) []Change {
		return []Change{Swap{ID: 4, Name: "a", OldName: "unused", Until: 1, Provenance: p}}
	},
	"swap with a policy": func(p Provenance) []Change {
		swap := Swap{ID: 4, Name: "a", OldName: "unused", Until: 1, Provenance: p}
		return []Change{SwapWithPolicy{swap, Policy{Access: Access{Open: true}}}}
	},
}

func rowOf(c *Catalog, name string) Group {
	id, _ := c.View().Keyspace(name)
	g, _ := c.View().FindGroup(id)
	return g
}

func TestAReservedNameGoesOnlyToItsTenant(t *testing.T) {
	for lost, lose := range waysToLoseA {
		for got, get := range waysToGetA {
			t.Run(lost+", "+got, func(t *testing.T) {
				c, path := atLevel(t, level.Version10)
				own := c.View().ProvenanceOfCopy(3, "a")
				wantOutcomes(t, apply(t, c, 1, lose, keyspace("a")), Done, RefusedReserved)
				wantRoundTrips(t, c, path)

				c, path = atLevel(t, level.Version10)
				apply(t, c, 1, lose)
				for _, other := range []Provenance{{}, {Tenant: 7, Lineage: 7, NameOwner: own.NameOwner, LastBelow: 99}} {
					wantOutcomes(t, apply(t, c, 1, get(other)[0]), RefusedReserved)
				}
				apply(t, c, 1, get(own)...)
				if g := rowOf(c, "a"); g.Tenant != own.Tenant || len(g.CopyOf) > 0 {
					t.Errorf("the tenant %x returns as %+v", own.Tenant, g)
				}
				if left := c.View().ClusterAccess().Reservations; len(left) > 0 {
					t.Errorf("a name that is held takes space: %v", slices.Collect(left.all()))
				}
				wantRoundTrips(t, c, path)
			})
		}
	}
}

func TestReuseLiftsAReservationOnce(t *testing.T) {
	for _, remember := range []bool{false, true} {
		c, path := atLevel(t, level.Version10)
		first, reuse := c.View().ProvenanceOfCopy(3, "a"), ReuseName{Name: "a", Remember: remember}
		wantOutcomes(t, apply(t, c, 1, reuse, keepA, reuse, reuse), RefusedName, Done, Done, Unchanged)

		// An import that is cancelled does not use the lifting up.
		begin := BeginImport{Kind: KeyspaceKind, Node: 1, Token: 2, Name: "a"}
		wantOutcomes(t, apply(t, c, 1, begin, EndImport{ID: 5, Token: 2}, keyspace("a")), Done, Done, Done)
		next := rowOf(c, "a")
		if next.Tenant == first.Tenant {
			t.Errorf("the next keyspace has the first one's tenant id")
		}
		back := Swap{ID: 4, Name: "a", OldName: "unused", Until: 1, Provenance: first}
		wantOutcomes(t, apply(t, c, 1, DeleteGroup{ID: next.ID}, keyspace("a"), back), Done, RefusedReserved, RefusedReserved)
		back.Provenance.OtherTenant = true
		wantOutcomes(t, apply(t, c, 1, back), Done)
		wantRoundTrips(t, c, path)
	}
}

func TestACopyRecordsItsSources(t *testing.T) {
	c, path := atLevel(t, level.Version10)
	first := rowOf(c, "a").Tenant
	var want []uint64
	from := wire.GroupID(3)
	for id := wire.GroupID(5); id < 7+MaxCopySources; id++ {
		name := fmt.Sprint("copy-", id)
		p := c.View().ProvenanceOfCopy(from, name)
		begin := BeginImport{Kind: KeyspaceKind, Node: 1, Token: uint64(id), Name: name, Provenance: p}
		wantOutcomes(t, apply(t, c, 1, begin, EndImport{ID: id, Token: uint64(id), Made: true}), Done, Done)
		want, from = append(want, p.Tenant), id
		got := rowOf(c, name).CopyOf
		if len(want) <= MaxCopySources && !slices.Equal(got, want) {
			t.Fatalf("%s is a copy of %x, want %x", name, got, want)
		}
		if len(got) > MaxCopySources || got[0] != first || got[len(got)-1] != p.Tenant {
			t.Fatalf("%s has forgotten its first or last source: %x", name, got)
		}
	}
	wantRoundTrips(t, c, path)
}

func TestOnlyTheFirstRevocationOfANameCanBeUndone(t *testing.T) {
	revokeAt := func(at uint64) Change {
		return Revoke{Revocation{Kind: RevokedKeyspace, Name: "a", At: at, Until: 900, Note: UndoableNote}}
	}
	for name, test := range map[string]struct {
		after []Change
		want  Outcome
	}{
		"the first":        {nil, Done},
		"repeated":         {[]Change{revokeAt(10)}, Done},
		"of a deleted one": {[]Change{keepA}, Done},
		"a second":         {[]Change{revokeAt(11)}, RefusedInvalid},
		"passed on":        {[]Change{keepA, ReuseName{Name: "a"}, keyspace("a")}, RefusedInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := atLevel(t, level.Version10)
			apply(t, c, 1, append([]Change{revokeAt(10)}, test.after...)...)
			wantOutcomes(t, apply(t, c, 1, Unrevoke{RevokedKeyspace, "a"}), test.want)
		})
	}
}

// The catalog of 0.9 has had these keyspaces: "deleted" and "forgotten" were deleted, "revoked"
// with its certificates, and "aside" was set aside. "again" was deleted, and exists again.
func TestNamesThatRelease09RemembersAreReserved(t *testing.T) {
	path := unpackCatalog(t, "testdata/catalog-0.9.db.gz")
	c := open(t, path, Options{})
	wantReserved := func() {
		t.Helper()
		v := c.View()
		kept, _ := v.LastOwner("aside")
		for name, lineage := range map[string]uint64{"deleted": 0, "forgotten": 0, "revoked": 0, "aside": kept.Tenant} {
			if r := v.Reservation(name); r.State != NameReserved || r.Lineage != lineage {
				t.Errorf("at level %d, the reservation is %+v", v.Level(), r)
			}
		}
		if r := v.Reservation("unused"); r.State != NameHeld {
			t.Errorf("at level %d, an unused name has %+v", v.Level(), r)
		}

		// Without a tenant id, only evidence that covers all deleted groups brings a name back.
		r, p := v.Reservation("deleted"), Provenance{Tenant: 7, Lineage: 7, NameOwner: ownerTag(v.Identity.ClusterID, "deleted")}
		again, _ := v.Keyspace("again")
		for below, want := range map[wire.GroupID]bool{0: false, 2: false, again: true, v.NextGroupID(): true} {
			p.LastBelow = below
			if v.Returns(r, p) != want {
				t.Errorf("at level %d, the last holder below group %d returns: %t", v.Level(), below, !want)
			}
		}
		p.NameOwner, p.LastBelow = ownerTag(wire.ClusterID{0xee}, "deleted"), again
		if v.Returns(r, p) {
			t.Errorf("at level %d, the last holder in another cluster returns", v.Level())
		}
		p.NameOwner = ownerTag(v.Identity.ClusterID, "unused")
		if v.Returns(r, p) {
			t.Errorf("at level %d, the last holder of another name returns", v.Level())
		}
	}
	wantReserved()
	// A standby copies such a revocation once its source has given the name to another tenant.
	wantOutcomes(t, apply(t, c, 1, Revoke{Revocation{Kind: RevokedKeyspace, Name: "aside", At: 1, Origin: 7}}), Done)
	wantReserved()

	node := c.View().Topology.Nodes[0]
	upgraded := RegisterNode{ID: node.ID, Generation: node.Generation, Addr: node.Addr, Version: MarkVersion("0.10")}
	wantOutcomes(t, apply(t, c, 1, ReuseName{Name: "deleted"}, upgraded, RaiseLevel{To: level.Version10}),
		RefusedInvalid, Done, Done)
	wantReserved()
	wantOutcomes(t, apply(t, c, 1, keyspace("revoked"), Unrevoke{RevokedKeyspace, "revoked"}),
		RefusedReserved, RefusedInvalid)
	wantRoundTrips(t, c, path)
}

func TestAFullTableDropsItsOldestReservations(t *testing.T) {
	// Names of the greatest length, which share only a short prefix.
	nameOf := func(i int) string { return fmt.Sprintf("%06d%057d", i, 0) }
	reserved := func(i int) Reservation {
		n := uint64(i)
		return Reservation{Name: nameOf(i), State: NameReserved, Lineage: 1<<63 + n, order: 1<<20 + n, changed: 1<<30 + n}
	}
	list := []Reservation{{Name: nameOf(0), OwnAfter: 5}}
	for i := 1; i <= 50_000; i++ {
		list = append(list, reserved(i))
	}
	fitting := Access{Reservations: packReservations(list)}.withinLimit(level.Version11)
	if fitting.Reservations.find(nameOf(1)) != reserved(1) {
		t.Fatalf("50,000 names do not fit")
	}

	for i := len(list); i < 80_000; i++ {
		list = append(list, reserved(i))
	}
	cluster := Access{Reservations: packReservations(list)}.withReservation(reserved(80_000), level.Version11)
	table := cluster.Reservations
	must(t, table.validate(level.Version11))
	last := int(cluster.DroppedUntil - 1<<30)
	if table.find(nameOf(last)).State != NameHeld || table.find(nameOf(last+1)) != reserved(last+1) {
		t.Errorf("the table has not dropped exactly the names up to %d", last)
	}
	for i, want := range map[int]Reservation{0: list[0], 1: {Name: nameOf(1)}, 30_000: reserved(30_000), 80_000: reserved(80_000)} {
		if got := table.find(nameOf(i)); got != want {
			t.Errorf("entry %d is %+v", i, got)
		}
	}
	if size := RevokedNames(table).Bytes(); size > maxReservationBytes {
		t.Errorf("the table has %d bytes", size)
	}
}

func TestTheTimeOfDroppedNames(t *testing.T) {
	// The first two entries are dropped.
	for name, test := range map[string]struct {
		times []uint64
		want  uint64
	}{
		"in order":         {[]uint64{10, 20, 30, 40}, 20},
		"clocks differ":    {[]uint64{21, 20, 30, 40}, 21},
		"a fast clock":     {[]uint64{999, 20, 30, 40}, 40},
		"a later slow one": {[]uint64{10, 20, 30, 1}, 20},
		"without a time":   {[]uint64{10, 0, 0, 40, 50}, 40},
		"no later time":    {[]uint64{10, 0, 0}, 0},
	} {
		var list []Reservation
		for _, at := range test.times {
			list = append(list, Reservation{changed: at})
		}
		if got := changedBy(list, 2); got != test.want {
			t.Errorf("%s: got %d, want %d", name, got, test.want)
		}
	}
}

func TestEveryDeletionDatesItsReservation(t *testing.T) {
	for _, lose := range []Change{keepA, deleteA, Discard{ID: 3, Name: "a", Force: true, At: 5000}} {
		c, path := atLevel(t, level.Version11)
		wantOutcomes(t, apply(t, c, 1, lose), Done)
		if r := c.View().Reservation("a"); r.changed != 5 {
			t.Errorf("after %T the reservation is %+v", lose, r)
		}
		wantRoundTrips(t, c, path)
	}
}

// setDropped stands for the 50,000 deletions after which the table drops names.
type setDropped struct {
	Change
	until uint64
}

func (c setDropped) apply(s *pendingView, _ wire.Term) Result {
	cluster := s.ClusterAccess()
	cluster.DroppedUntil = c.until
	return s.putClusterAccess(cluster)
}

func TestCertificatesOfDroppedNamesOpenNoNewTenantsKeyspace(t *testing.T) {
	importB := func(p Provenance, until int64) []Change {
		return []Change{
			BeginImport{Kind: KeyspaceKind, Node: 1, Token: 2, Name: "b", Provenance: p},
			EndImport{ID: 5, Token: 2, Made: true, Until: until},
		}
	}
	standby := SetStandby{Standby: Standby{Of: []string{"https://a:2379"}, Credentials: "/c", Keyspaces: []string{"*"}}}
	for name, test := range map[string]struct {
		changes []Change
		want    uint64
	}{
		"create":           {[]Change{keyspace("b")}, 500},
		"import":           {importB(Provenance{}, 0), 500},
		"copy":             {importB(Provenance{Tenant: 7, Lineage: 7}, 0), 500},
		"follow":           {importB(Provenance{Follows: true}, 0), 500},
		"lifted":           {[]Change{ReuseName{Name: "b", Remember: true}, keyspace("b")}, 500},
		"kept":             {[]Change{ReuseName{Name: "b", Keeps: true}, keyspace("b")}, 0},
		"restore":          {importB(Provenance{Restores: true}, 0), 0},
		"a successor":      {importB(Provenance{}, 100), 0},
		"a standby's copy": {append([]Change{standby}, importB(Provenance{Follows: true}, 0)...), 0},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := atLevel(t, level.Version11)
			s := &pendingView{View: new(*c.View())}
			for _, change := range append([]Change{setDropped{until: 500}}, test.changes...) {
				wantOutcomes(t, []Result{change.apply(s, 1)}, Done)
			}
			if got, ofLive := s.OwnAfter("b"), s.OwnAfter("a"); got != test.want || ofLive != 0 {
				t.Errorf("certificates are refused up to %d, and up to %d for a live keyspace", got, ofLive)
			}
		})
	}
}

func TestANameThatKeepsItsCertificatesKeepsItsRecord(t *testing.T) {
	c, path := atLevel(t, level.Version10)
	keep, lift := ReuseName{Name: "a", Keeps: true}, ReuseName{Name: "a", Remember: true}
	wantState := func(want NameState) {
		t.Helper()
		if r := c.View().Reservation("a"); r.State != want || c.View().MayHaveLostTraces() {
			t.Errorf("the reservation is %+v, want the state %d", r, want)
		}
	}
	wantOutcomes(t, apply(t, c, 1, keepA, keep, ReuseName{Name: "a"}), Done, RefusedInvalid, Done)
	wantState(NameHeld)

	for id := wire.NodeID(1); id <= 3; id++ {
		apply(t, c, 1, register(id, MarkVersion("0.11")))
	}
	wantOutcomes(t, apply(t, c, 1, RaiseLevel{To: level.Version11}, keep), Done, Unchanged)
	wantState(NameKept)
	must(t, c.View().ClusterAccess().WithoutTraces().Reservations.validate(level.Version10))

	revoke := Revoke{Revocation{Kind: RevokedKeyspace, Name: "a", At: 10, Until: 900}}
	wantOutcomes(t, apply(t, c, 1, revoke, lift, keep), Done, Done, Unchanged)
	wantState(NameLifted)
	wantRoundTrips(t, c, path)
}

func TestAFullListOfDeletedNamesMayHaveLostATrace(t *testing.T) {
	c, _ := atLevel(t, level.Version10)
	s := &pendingView{View: new(*c.View())}
	cluster := s.ClusterAccess()
	for i := range maxFormerNames {
		cluster.Former = append(cluster.Former, fmt.Sprint("job-", i))
	}
	s.putClusterAccess(cluster)
	Revoke{Revocation{Kind: RevokedKeyspace, Name: "job-1", At: 10, Until: 900}}.apply(s, 1)
	before := s.MayHaveLostTraces()
	s.raiseTo(level.Version11)
	if !before || !s.MayHaveLostTraces() {
		t.Errorf("traces may be lost at level 10: %t, and at level 11: %t", before, s.MayHaveLostTraces())
	}
}
