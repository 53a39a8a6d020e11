package catalog

import (
	"fmt"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
)

// reachLevel8 raises a catalog of three nodes to level 8.
func reachLevel8(t *testing.T, c *Catalog) {
	t.Helper()
	for _, id := range nodes(1, 2, 3) {
		registration := RegisterNode{ID: id, Generation: 5, Addr: fmt.Sprint("a:", id), Version: MarkVersion("0.8")}
		apply(t, c, 1, registration)
	}
	wantOutcomes(t, apply(t, c, 1, RaiseLevel{To: level.Version08}), Done)
}

func TestPolicyComesWithTheName(t *testing.T) {
	policy := Policy{7, Access{Suspended: true, Authorities: []Authority{"x"}}, GroupSettings{AuditWrites: true}}
	parsed, err := ParsePolicy(policy.Text())
	must(t, err)
	free := SwapWithPolicy{Swap{ID: 4, Old: 0, Name: "b", OldName: "was", Until: 200}, parsed}

	c, path := withSuccessor(t)
	wantOutcomes(t, apply(t, c, 1, free), RefusedInvalid)
	reachLevel8(t, c)
	missing := []Missing{{Keyspace: "b", Name: property.Open}, {Keyspace: "b", Name: property.Trust}}
	apply(t, c, 1, SetMissing{Missing: missing})
	ofCluster := free
	ofCluster.Policy.Access.Former = []string{"c"}
	wantOutcomes(t, apply(t, c, 1, ofCluster), RefusedInvalid)
	wantSetAside(t, c, 4, "next", 100)

	wantOutcomes(t, apply(t, c, 1, free), Done)
	if g := group(t, c, 4); g.Name != "b" || g.Tenant != 7 || !g.Access.Equal(policy.Access) || !g.Settings.AuditWrites {
		t.Errorf("the keyspace is %+v", g)
	}
	if left := group(t, c, 0).Missing; len(left) != 1 || left[0].Name != property.Open {
		t.Errorf("these are still missing: %+v", left)
	}
	// A repetition undoes nothing that an operator has done since.
	wantOutcomes(t, apply(t, c, 1, SetSuspended{4, false}, free), Done, Unchanged)
	if group(t, c, 4).Access.Suspended {
		t.Error("it is suspended again")
	}
	wantRoundTrips(t, c, path)
}

func TestOnlyTheTenantIDOfAPolicyBeatsALiveKeyspace(t *testing.T) {
	c, _ := withSuccessor(t)
	reachLevel8(t, c)
	apply(t, c, 1, SetTenant{ID: 3, Tenant: 5})
	swap := Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200}
	apply(t, c, 1, SwapWithPolicy{swap, Policy{Tenant: 7, Access: Access{Open: true}}})
	if old, g := group(t, c, 3), group(t, c, 4); old.Tenant != 5 || g.Tenant != 7 || g.Access.Open {
		t.Errorf("the old keyspace is %+v, and its successor %+v", old, g)
	}
}

func TestSuccessorThatIsKeptGetsNoName(t *testing.T) {
	c, _ := withSuccessor(t)
	reachLevel8(t, c)
	swap := Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200}
	wantOutcomes(t, apply(t, c, 1, Keep{4}, swap), Done, RefusedInvalid)
}
