package recovery

import (
	"context"
	"reflect"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// Node 1 has survived nodes 2 and 3. Its log ended with entry 9 of term 1, in epoch 4.
func TestElectionIsIgnoredInALaterState(t *testing.T) {
	founders := wire.Membership{Voters: ids{1, 2, 3}}
	joint := wire.Membership{Index: 11, Voters: ids{1}, Outgoing: ids{1, 2, 3}}
	grown := wire.Membership{Index: 20, Voters: ids{1, 4, 5}}
	for name, c := range map[string]struct {
		members  wire.Membership
		removed  ids
		lastTerm wire.Term
		last     wire.Index
		// late is for an order that names its state, and lateUnnamed for one of version 0.5.
		late, lateUnnamed bool
	}{
		"as planned":          {founders, ids{2, 3}, 1, 9, false, false},
		"another log":         {founders, ids{2, 3}, 2, 9, true, false},
		"interrupted":         {joint, ids{2, 3}, 2, 12, true, false},
		"with new voters":     {grown, ids{2, 3}, 2, 20, true, true},
		"in another disaster": {grown, ids{2, 3, 4, 5}, 2, 20, true, false},
	} {
		r := Report{Node: 1, Members: c.members, Removed: c.removed, LastTerm: c.lastTerm, Last: c.last, Epoch: 4}
		r.Expected = without(c.members.Members(), c.removed)
		for state, want := range map[LogEnd]bool{{1, 10}: c.late, {}: c.lateUnnamed} {
			ofGroup := GroupOrder{Group: 1, Survivors: ids{1}, For: state}
			if got := ofGroup.isLate(&r, &catalog.Group{Members: c.members}); got != want {
				t.Errorf("%s: the order for a data group at %v is late: %t", name, state, got)
			}
			order := Order{ids{1}, catalog.Recover{Gone: ids{2, 3}, Observed: 4}, state}
			if got := order.isLate(&r); got != want {
				t.Errorf("%s: the order for group 0 at %v is late: %t", name, state, got)
			}
		}
	}

	unnamed := Order{Survivors: ids{1}, Command: catalog.Recover{Gone: ids{2, 3}, Observed: 4}}
	if !unnamed.isLate(&Report{Members: grown, Epoch: 5}) {
		t.Error("an order of version 0.5 outlives the epoch that it has observed")
	}
}

func TestNodesAreGivenUpOnlyInThePlannedEpoch(t *testing.T) {
	planned := (&Step{Epoch: 4}).NodesOrder(ids{2})
	unnamed := NodesOrder{Nodes: planned.Nodes}
	for name, c := range map[string]struct {
		order             NodesOrder
		epoch             epoch.Epoch
		shutsOut, removes bool
	}{
		"as planned":     {planned, 4, true, true},
		"behind":         {planned, 3, true, true},
		"later":          {planned, 5, false, false},
		"of version 0.5": {unnamed, 5, true, true},
	} {
		removed := false
		s := Survivor{
			View:      func() *catalog.View { return &catalog.View{Epoch: c.epoch} },
			Connected: func() ids { return nil },
			Store:     func(ids) error { return nil },
			Propose: func(context.Context, []byte) ([]byte, error) {
				removed = true
				return nil, context.Canceled
			},
		}
		if err := s.remove(t.Context(), c.order); err != nil || removed {
			t.Errorf("%s: a node is removed that is not shut out: %v", name, err)
		}

		testenv.Must(t, s.ShutOut(c.order))
		if slices.Contains(s.Gone, 2) != c.shutsOut {
			t.Errorf("%s: nodes %v are shut out", name, s.Gone)
		}

		s.Gone = ids{2}
		_ = s.remove(t.Context(), c.order)
		if removed != c.removes {
			t.Errorf("%s: the node is removed: %t", name, removed)
		}
	}
}

func TestOrdersAreReadBesideVersion05(t *testing.T) {
	type oldOrder struct {
		Survivors ids
		Command   catalog.Recover
	}
	type oldGroupOrder struct {
		Group     wire.GroupID
		Survivors ids
		First     []byte
	}
	wantRead := func(sent, want any) {
		t.Helper()
		got := reflect.New(reflect.TypeOf(want).Elem()).Interface()
		if err := codec.Unmarshal(codec.Marshal(sent), got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v is read as %+v: %v", sent, got, err)
		}
	}
	command := catalog.Recover{Gone: ids{2}, Applied: 7}
	first, end := []byte("x"), LogEnd{0, 1}
	type oldNodesOrder struct {
		Nodes      ids
		WithQuorum bool `record:",optional"`
	}
	lost := oldNodesOrder{Nodes: ids{2}}
	for _, c := range []struct{ named, unnamed, old any }{
		{&Order{ids{1}, command, end}, &Order{ids{1}, command, LogEnd{}}, &oldOrder{ids{1}, command}},
		{&GroupOrder{3, ids{1}, first, end}, &GroupOrder{3, ids{1}, first, LogEnd{}}, &oldGroupOrder{3, ids{1}, first}},
		{&NodesOrder{lost.Nodes, false, 5}, &NodesOrder{lost.Nodes, false, 0}, &lost},
	} {
		wantRead(c.named, c.named)
		wantRead(c.named, c.old)
		wantRead(c.old, c.unnamed)
	}
}
