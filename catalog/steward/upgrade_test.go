package steward

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/tenant/settings"
	"flotilla/raft/wire"
)

func TestRequireUpgraded(t *testing.T) {
	s, m := newTestSteward(t)
	node := func(id wire.NodeID, upgraded bool) catalog.Node {
		return catalog.Node{ID: id, Addr: "a:1", Generation: 5, State: catalog.NodeActive, Upgraded: upgraded}
	}
	// Node 2 is down. Node 3 runs an older version again, and has not registered that yet. Node 4
	// is down and old.
	m.view.Topology.Nodes = []catalog.Node{node(1, false), node(2, true), node(3, true), node(4, false)}
	peers := map[wire.NodeID]wire.Generation{3: 5}
	s.cfg.Peers = func() map[wire.NodeID]wire.Generation { return peers }
	s.cfg.Upgraded = func(n catalog.Node) bool { return n.ID == 1 }
	err := s.RequireUpgraded(t.Context())
	if !strings.Contains(fmt.Sprint(err), "nodes 3, 4") || m.count() != 0 {
		t.Errorf("%d proposals, %v", m.count(), err)
	}

	if err := s.Vet(catalog.Upgrade{}.Append(nil)); !strings.Contains(fmt.Sprint(err), "node 3") {
		t.Errorf("the leader's check: %v", err)
	}
	clear(peers)
	m.view.Topology.Nodes[3].State = catalog.NodeRemoved
	err = errors.Join(s.RequireUpgraded(t.Context()), s.RequireUpgraded(t.Context()))
	if err != nil || !m.View().Upgraded || m.count() != 1 {
		t.Fatalf("%d proposals, %v", m.count(), err)
	}

	old := admitRequest{Node: 2, Generation: 6, Addr: "a:1", Version: "0.2"}
	for _, request := range [][]byte{old.append(nil), (*replaceRequest)(&old).append(nil)} {
		_, err := s.HandleJoin(t.Context(), 2, request)
		if !errors.Is(err, errNeedsUpgrade) || m.count() != 1 {
			t.Errorf("an older node is told: %v", err)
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
	s.cfg.Upgraded = func(catalog.Node) bool { return true }
	s.cfg.TopLevel = func(catalog.Node) catalog.Level { return level.Top }
	return s, m
}

func TestOnlyACommandThatTakesEffectRaisesTheLevel(t *testing.T) {
	s, m := atLevel2(t)
	var causes []string
	s.cfg.Raised = func(_ catalog.Level, cause string) { causes = append(causes, cause) }
	for want, c := range map[catalog.Outcome]catalog.Change{
		catalog.RefusedUnknown: catalog.SetOpen{ID: 77, Open: true},
		catalog.RefusedInvalid: catalog.SetZone{ID: 1, Zone: "no zone"},
		catalog.Unchanged:      catalog.SetBackup{},
	} {
		if r, err := s.propose(t.Context(), c); err != nil || r.Outcome != want || m.count() != 0 {
			t.Fatalf("%+v: %v, %v, after %d proposals", c, r.Outcome, err, m.count())
		}
	}
	err := s.RegisterZone(t.Context(), "a")
	if err != nil || m.View().Level() != level.Tenants || !strings.Contains(fmt.Sprint(causes), "SetZone") {
		t.Errorf("%v, at level %d because of %q", err, m.View().Level(), causes)
	}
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
	if err != nil || !m.View().Wishes().CountOnly {
		t.Errorf("after the upgrade: %v, %+v", err, m.View().Wishes())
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
	for _, c := range []catalog.Change{lateBootstrap, catalog.RaiseLevel{To: level.Top}, catalog.Upgrade{}} {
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
