package catalog

import (
	"slices"
	"testing"

	"flotilla/internal/format/level"
)

func TestAFollowerIsReleasedOnlyFromDeletedTenants(t *testing.T) {
	c, _ := atLevel(t, level.Version10)
	wantOutcomes(t, apply(t, c, 1, AddFollower{HistoryHash: 7, Lineage: 9}), RefusedInvalid)

	c, path := atLevel(t, level.Version11)
	a := rowOf(c, "a")
	known, nameless := AddFollower{7, "10.0.0.1", a.Tenant}, AddFollower{0, "10.0.0.2", a.Tenant}
	release := ReleaseFollower{7, []uint64{a.Tenant}}
	wantOutcomes(t, apply(t, c, 1, known, AddFollower{7, "10.0.0.3", a.Tenant}, nameless, release),
		Done, Unchanged, Done, Unchanged)

	wantOutcomes(t, apply(t, c, 1, DeleteGroup{ID: a.ID}, release), Done, Done)
	if !nameless.IsRecorded(c.View()) || known.IsRecorded(c.View()) {
		t.Errorf("the followers are %+v", c.View().Followers())
	}
	wantRoundTrips(t, c, path)
}

func TestOnlyTheFollowerItselfEndsItsRecord(t *testing.T) {
	c, _ := atLevel(t, level.Version11)
	wantOutcomes(t, apply(t, c, 1, AddFollower{7, "a", 9}, AddFollower{0, "b", 9}), Done, Done)
	tenants := []uint64{9}
	wantOutcomes(t, apply(t, c, 1, ReleaseFollower{8, tenants}, ReleaseFollower{0, tenants}, ReleaseFollower{7, tenants}),
		Unchanged, Unchanged, Done)
	if left := c.View().Followers(); len(left) != 1 || left[0].Address != "b" {
		t.Errorf("the followers are %+v", left)
	}
}

func TestAFullTableForgetsNoFollower(t *testing.T) {
	c, _ := atLevel(t, level.Version11)
	s := pendingView{View: new(*c.View())}
	full := Follower{HistoryHash: 1, Address: "a"}
	for i := range uint64(MaxFollowed - MaxFollowers) {
		full.Tenants = append(full.Tenants, 1000+i)
	}
	s.putFollowers([]Follower{full})
	for i := range uint64(3 * MaxFollowers) {
		add := AddFollower{HistoryHash: 2 + i, Address: "b", Lineage: 1 + i}
		add.apply(&s, 1)
		hasIt := func(f Follower) bool { return f.MayHave(add.Lineage) }
		all := s.Followers()
		if !slices.ContainsFunc(all, hasIt) || len(all) > MaxFollowers || countFollowed(all) > MaxFollowed {
			t.Fatalf("after %+v, there are %d followers of %d tenants", add, len(all), countFollowed(all))
		}
	}
	if err := validFollowers(s.View); err != nil {
		t.Error(err)
	}
}
