package steward

import (
	"context"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// noTransfers is an engine whose groups have no leader that could hand over.
type noTransfers struct{ Engine }

func (noTransfers) Transfer(context.Context, wire.GroupID, wire.NodeID) error {
	return &wire.Error{Code: wire.CodeNoLeader}
}

// A transfer that has recorded its preference may still happen. One that has recorded nothing is
// simply refused.
func TestHalfDoneTransferIsUnknown(t *testing.T) {
	s, m := fourNodeSteward(t)
	s.cfg.Engine = noTransfers{}
	m.view.Groups[1].Voters = []wire.NodeID{1, 2}
	for to, want := range map[wire.NodeID]wire.Code{2: wire.CodeUnknownOutcome, 3: wire.CodeNoLeader} {
		if err := s.Admin().TransferLeader(t.Context(), 1, to); wire.CodeOf(err) != want {
			t.Errorf("to node %d: %v, want %v", to, err, want)
		}
	}
}

func TestRemovalUnderWayIsNotRefused(t *testing.T) {
	s, m := fourNodeSteward(t)
	s.cfg.Peers = func() map[wire.NodeID]wire.Generation { return nil }
	m.view.Groups[1].Voters = []wire.NodeID{1, 2, 3}
	m.view.Groups[1].Members.Voters = []wire.NodeID{1, 2, 3}
	if err := s.Admin().RemoveNode(t.Context(), 2, Gently); wire.CodeOf(err) != wire.CodeUnsafe {
		t.Fatalf("an active node: %v", err)
	}
	m.view.Topology.Nodes[1].State = catalog.NodeLeaving
	if err := s.Admin().RemoveNode(t.Context(), 2, Gently); err != nil {
		t.Errorf("a leaving node: %v", err)
	}
}
