package steward

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestRequireUpgraded(t *testing.T) {
	s, m := member(t)
	node := func(id wire.NodeID, upgraded bool) catalog.Node {
		return catalog.Node{ID: id, Addr: "a:1", Generation: 5, State: catalog.NodeActive, Upgraded: upgraded}
	}
	// Node 2 is down. Node 3 runs an older version again, and has not registered that yet. Node 4 is down and old.
	m.view.Topology.Nodes = []catalog.Node{node(1, false), node(2, true), node(3, true), node(4, false)}
	peers := map[wire.NodeID]wire.Generation{3: 5}
	s.cfg.Peers = func() map[wire.NodeID]wire.Generation { return peers }
	s.cfg.Upgraded = func(n catalog.Node) bool { return n.ID == 1 }
	if err := s.RequireUpgraded(t.Context()); !strings.Contains(fmt.Sprint(err), "nodes [3 4]") || m.count() != 0 {
		t.Errorf("%d proposals, %v", m.count(), err)
	}
	if err := s.Vet(catalog.Upgrade{}.Append(nil)); !strings.Contains(fmt.Sprint(err), "nodes [3]") {
		t.Errorf("the leader's check: %v", err)
	}
	clear(peers)
	m.view.Topology.Nodes[3].State = catalog.NodeRemoved
	if err := errors.Join(s.RequireUpgraded(t.Context()), s.RequireUpgraded(t.Context())); err != nil || !m.View().Upgraded || m.count() != 1 {
		t.Fatalf("%d proposals, %v", m.count(), err)
	}
	old := admit{Node: 2, Generation: 6, Addr: "a:1", Version: "0.2"}
	for _, request := range [][]byte{old.append(nil), (*replace)(&old).append(nil)} {
		if _, err := s.HandleJoin(t.Context(), 2, request); !errors.Is(err, errNeedsUpgrade) || m.count() != 1 {
			t.Errorf("an older node is told: %v", err)
		}
	}
}
