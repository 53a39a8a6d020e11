package catalog

import (
	"slices"
	"testing"

	"flotilla/internal/format/level"
)

// atLevel returns a catalog at an upgrade level, with the keyspace a in group 3 and its successor
// next in group 4.
func atLevel(t *testing.T, l Level) (*Catalog, string) {
	c, path := bootstrapped(t)
	wantOutcomes(t, apply(t, c, 1,
		RaiseLevel{To: l, Founders: nodes(1, 2, 3)},
		RegisterNode{ID: 1, Generation: 5, Addr: "a:1", Version: MarkVersion("0.8")},
		keyspace("a"),
		BeginImport{Kind: KeyspaceKind, Node: 1, Token: 1, Name: "next"},
		EndImport{ID: 4, Token: 1, Made: true, Until: 100},
	), Done, Done, Done, Done, Done)
	return c, path
}

func TestSetAsideFreesTheNameAndKeepsTheGroup(t *testing.T) {
	c, path := atLevel(t, level.Version08)
	aside := SetAside{ID: 3, Name: "a", NewName: "was", Until: Forever}
	wantOutcomes(t, apply(t, c, 1,
		SetAside{ID: 9, Name: "a", NewName: "was", Until: Forever},
		SetAside{ID: 3, Name: "b", NewName: "was", Until: Forever},
		SetAside{ID: 3, Name: "a", NewName: "next", Until: Forever},
		SetAside{ID: 3, Name: "a", NewName: "-", Until: Forever},
		SetAside{ID: 3, Name: "a", NewName: "was", Until: 0},
		SetAside{ID: 4, Name: "next", NewName: "was", Until: Forever},
		Keep{3},
	), RefusedUnknown, RefusedVersion, RefusedName, RefusedInvalid, RefusedInvalid, RefusedInvalid, RefusedInvalid)

	// A restore that was planned before must not take the free name, nor a Discard the group.
	wantOutcomes(t, apply(t, c, 1, SetOpen{3, true}, aside, aside,
		Swap{ID: 4, Old: 3, Name: "a", OldName: "old", Until: 200}, Discard{ID: 3, Name: "was"}),
		Done, Done, RefusedVersion, RefusedVersion, RefusedVersion)
	wantSetAside(t, c, 3, "was", Forever)
	v := c.View()
	if !slices.Equal(v.Keyspaces(), []Keyspace{{"next", 4}, {"was", 3}}) || !v.HadTenant("a") {
		t.Errorf("the keyspaces are %v, and the former ones %v", v.Keyspaces(), v.accessOf(0).Former)
	}

	// A restore over what is kept does not give it an expiry.
	wantOutcomes(t, apply(t, c, 1, Swap{ID: 4, Old: 3, Name: "was", OldName: "older", Until: 200}), Done)
	wantSetAside(t, c, 3, "older", Forever)
	wantRoundTrips(t, c, path)
}

func TestALateDiscardSparesWhatWasResumedOrKept(t *testing.T) {
	for name, x := range map[string]struct {
		level   Level
		changes []Change
		want    Outcome
	}{
		"left alone":          {level.Version08, nil, Done},
		"suspended twice":     {level.Version08, []Change{SetSuspended{3, true}}, Done},
		"resumed":             {level.Version08, []Change{SetSuspended{3, false}}, RefusedVersion},
		"suspended again":     {level.Version08, []Change{SetSuspended{3, false}, SetSuspended{3, true}}, RefusedVersion},
		"kept":                {level.Version08, []Change{Keep{3}}, RefusedVersion},
		"as version 0.7 does": {level.Version07, []Change{SetSuspended{3, false}, Keep{3}}, Done},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := atLevel(t, x.level)
			wantOutcomes(t, apply(t, c, 1, Swap{ID: 4, Old: 3, Name: "a", OldName: "was", Until: 200}), Done)
			for _, change := range x.changes {
				apply(t, c, 1, change)
			}
			wantOutcomes(t, apply(t, c, 1, Discard{ID: 3, Name: "was"}), x.want)
		})
	}
}
