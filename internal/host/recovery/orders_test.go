package recovery

import (
	"context"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft"
)

// The survivor's log ended with entry 9 of term 1.
func TestElectionIsIgnoredInALaterState(t *testing.T) {
	planned := (&Report{LastTerm: 1, Last: 9}).LogEnd()
	for name, c := range map[string]struct {
		now       raft.Status
		isCurrent bool
	}{
		"as planned":      {raft.Status{LastTerm: 1, Last: 9}, true},
		"another log":     {raft.Status{LastTerm: 2, Last: 9}, false},
		"further entries": {raft.Status{LastTerm: 1, Last: 12}, false},
	} {
		if got := planned.isCurrent(c.now); got != c.isCurrent {
			t.Errorf("%s: the order is carried out: %t", name, got)
		}
	}
	if (LogEnd{}).isCurrent(raft.Status{}) {
		t.Error("an order that names no state is carried out")
	}
}

func TestNodesAreGivenUpOnlyInThePlannedEpoch(t *testing.T) {
	planned := (&Step{Epoch: 4}).NodesOrder(ids{2})
	for name, c := range map[string]struct {
		order             NodesOrder
		epoch             epoch.Epoch
		shutsOut, removes bool
	}{
		"as planned": {planned, 4, true, true},
		"behind":     {planned, 3, true, true},
		"later":      {planned, 5, false, false},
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
