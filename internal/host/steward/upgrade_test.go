package steward

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestJoinerOlderThanMinLevelIsRefusedAtAnyLevel(t *testing.T) {
	s, m := atLevel2(t)
	m.view.Topology.Nodes = append(m.view.Topology.Nodes, catalog.Node{ID: 2, Addr: "a:2", Generation: 5, State: catalog.NodeActive})
	for _, version := range []string{"0.2", "0.8+l8+c5", "0.9+l9+c5"} {
		old := admitRequest{Node: 2, Generation: 6, Addr: "a:2", Version: version}
		for _, request := range [][]byte{old.append(nil), (*replaceRequest)(&old).append(nil)} {
			_, err := s.HandleJoin(t.Context(), 2, request)
			if !errors.Is(err, errOlderThanMinLevel) || m.count() != 0 {
				t.Errorf("a node of %s is told: %v", version, err)
			}
		}
	}
}

// atLevel2 returns the only node of a cluster at level 2, which knows all levels.
func atLevel2(t *testing.T) (*Steward, *fakeMeta) {
	s, m := newTestSteward(t)
	m.view.Topology.Nodes = []catalog.Node{{
		ID:         1,
		Addr:       "a:1",
		Generation: 5,
		State:      catalog.NodeActive,
		Upgraded:   true,
		TopLevel:   level.Top,
	}}
	s.cfg.TopLevel = func(catalog.Node) catalog.Level { return level.Top }
	return s, m
}

func TestNewSettingWaitsForTheOperator(t *testing.T) {
	s, m := atLevel2(t)
	novel := *settings.Cluster.Find("balance")
	novel.Name = "novel"
	set := func() error { return s.Admin().set(t.Context(), wire.MetadataGroup, &novel, "count") }
	err := set()
	if wire.CodeOf(err) != wire.CodeConflict ||
		!strings.Contains(fmt.Sprint(err), level.FinalizeCommand) ||
		m.count() != 0 {
		t.Fatalf("%d proposals, %v", m.count(), err)
	}

	err = errors.Join(s.Admin().FinalizeUpgrade(t.Context()), set())
	if err != nil || !m.View().ClusterSettings().CountOnly {
		t.Errorf("after the upgrade: %v, %+v", err, m.View().ClusterSettings())
	}
}

// An older node cannot read a rise, so one that group 0 would refuse or ignore harms it too, even
// if it is down meanwhile.
func TestRiseThatWouldNotTakeEffectStaysOutOfTheLog(t *testing.T) {
	s, m := atLevel2(t)
	m.view.Topology.Nodes = append(m.view.Topology.Nodes, catalog.Node{
		ID:         2,
		Addr:       "a:2",
		Generation: 5,
		State:      catalog.NodeActive,
	})
	lateBootstrap := catalog.RaiseLevel{To: level.Top, Founders: []wire.NodeID{1}}
	for _, c := range []catalog.Change{lateBootstrap, catalog.RaiseLevel{To: level.Top}} {
		if err := s.Vet(c.Append(nil)); wire.CodeOf(err) != wire.CodeNotApplied {
			t.Errorf("%#v: %v", c, err)
		}
	}
}

func TestOlderNodeDoesNotCallALaterUpgradeFinalized(t *testing.T) {
	s, m := atLevel2(t)
	m.view.Upgraded, m.view.Finalized = true, level.Top
	later := catalog.Node{
		ID:         2,
		Addr:       "a:2",
		Generation: 5,
		State:      catalog.NodeActive,
		Upgraded:   true,
		TopLevel:   level.Top + 1,
	}
	m.view.Topology.Nodes = append(m.view.Topology.Nodes, later)
	err := s.Admin().FinalizeUpgrade(t.Context())
	if !strings.Contains(fmt.Sprint(err), "upgrade or remove node 1") {
		t.Errorf("got %v", err)
	}
}
