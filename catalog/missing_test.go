package catalog

import (
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
)

func TestWhatIsMissingIsStoredUntilItIsBack(t *testing.T) {
	c, path := bootstrapped(t)
	backup := Missing{Name: property.Backup, Value: "/b"}
	keysOfA := Missing{"a", property.Keys, ""}
	keysOfB := Missing{"b", property.Keys, ""}
	linkOfA := Missing{"a", property.Link, "url"}
	linkOfB := Missing{"b", property.Link, "url"}
	set := SetMissing{Missing: []Missing{linkOfB, linkOfA, keysOfB, keysOfA, backup}}
	wantOutcomes(
		t,
		apply(t, c, 1, set, RaiseLevel{To: level.Version05, Founders: nodes(1, 2, 3)}, set, set),
		RefusedInvalid,
		Done,
		Done,
		Unchanged,
	)
	want := func(missing ...Missing) {
		t.Helper()
		if got := c.View().Missing(); !slices.Equal(got, missing) {
			t.Errorf("missing are %v, want %v", got, missing)
		}
	}
	want(backup, keysOfA, keysOfB)
	apply(t, c, 1, RegisterNode{ID: 1, Generation: 5, Addr: "a:1"}, keyspace("a"), SetMissing{
		Back: []Missing{{Name: property.Backup}},
	})
	want(linkOfA, keysOfB)
	apply(t, c, 1, DeleteGroup{ID: 3})
	want(keysOfB)
	apply(t, c, 1, keyspace("a"))
	want(keysOfB)
	wantRoundTrips(t, c, path)
}
