package keyspaces

import (
	"fmt"
	"testing"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

func TestDeletedTenantsAreForgotten(t *testing.T) {
	const swept, live, deleted, busy = 1, 2, 3, 4
	view := &catalog.View{
		Spent:  2,
		Groups: []catalog.Group{{}, {ID: live}, {ID: deleted, Deleted: true}, {ID: busy, Deleted: true}},
	}
	stays := map[flotilla.GroupID]bool{
		0:              true,
		swept:          false,
		live:           true,
		deleted:        false,
		busy:           true,
		wire.MaxNumber: true,
	}
	ts := newTenants(1 << 30)
	for id := range stays {
		ts.of(id)
	}

	testenv.Must(t, ts.of(busy).Memory.Reservation().TryTake(1))
	ts.forgetDeleted(view)
	for id, want := range stays {
		if got := ts.meter(id) != nil; got != want {
			t.Errorf("group %d is kept: %v", id, got)
		}
	}
}

func TestEventsOfUnseenNamesAreForgotten(t *testing.T) {
	view := &catalog.View{Names: []catalog.Keyspace{{Name: "live", Group: 1}}}
	var e events
	e.record("live", "created", "")
	e.record("deleted", "deleted", "")
	e.recordNameFreed("deleted", view)
	for i := range 2 * deletedNamesKept {
		e.record(fmt.Sprint("unseen-", i), "leader", "")
	}
	e.forgetUnseen(view)
	if len(e.byName) != 2 || e.of("live") == nil || e.of("deleted") == nil {
		t.Errorf("%d names have events, want the live and the deleted one", len(e.byName))
	}
}
