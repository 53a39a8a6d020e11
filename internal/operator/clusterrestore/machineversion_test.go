package clusterrestore

import (
	"context"
	"testing"

	"flotilla/internal/admin/saved"
	"flotilla/internal/format/level"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// The catalog of a complete source wins, although the states of the partial one are newer.
func TestRestoreRequiresTheMachineVersionOfEverySource(t *testing.T) {
	open := func(context.Context) (saved.State, error) { return saved.State{}, nil }
	groups := map[wire.GroupID]*saved.Group{0: {}, 1: {Open: open}}
	want := level.Machine{Required: 2, Usable: 2}
	earlier := &saved.Cluster{Catalog: newView(), Groups: groups}
	later := &saved.Cluster{Catalog: newView().WithMachine(want), Groups: groups, Partial: true}

	p, err := newPlan(t.Context(), &sources{all: []*saved.Cluster{earlier, later}})
	testenv.Must(t, err)
	if p.catalogSource != earlier || p.newCatalog.Machine() != want || p.newCatalog.Level() != level.Version07 {
		t.Errorf("the new cluster is at level %d with %+v", p.newCatalog.Level(), p.newCatalog.Machine())
	}
	if earlier.Catalog.Machine() == want {
		t.Error("the catalog of the source has changed")
	}
}
