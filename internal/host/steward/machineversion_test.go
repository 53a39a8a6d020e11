package steward

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestNodeThatHasJustGoneBackBlocksTheMachineVersion(t *testing.T) {
	s, m := atLevel2(t)
	m.view.Upgraded, m.view.Finalized = true, level.Top
	m.view.Topology.Nodes[0].Version = level.MarkMachine("", 2)
	second := m.view.Topology.Nodes[0]
	second.ID = 2
	m.view.Topology.Nodes = append(m.view.Topology.Nodes, second)
	// Node 2 runs the old program again, and has not registered that yet.
	s.cfg.Peers = func() map[wire.NodeID]wire.Generation { return map[wire.NodeID]wire.Generation{2: 5} }
	s.cfg.MachineVersion = func(n catalog.Node) uint32 { return map[wire.NodeID]uint32{1: 2, 2: 1}[n.ID] }

	err := s.Admin().FinalizeUpgrade(t.Context())
	if !strings.Contains(fmt.Sprint(err), "upgrade or remove node 2") || m.count() != 0 {
		t.Errorf("%d proposals, %v", m.count(), err)
	}
	rise := catalog.RaiseLevel{To: level.Top, Machine: level.Machine{Required: 2}}
	if err := s.Vet(rise.Append(nil)); wire.CodeOf(err) != wire.CodeNotApplied {
		t.Errorf("the leader's check: %v", err)
	}
}
