package steward

import (
	"context"
	"errors"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// overtakenMeta lets another operator's change into group 0 just before the first proposal.
type overtakenMeta struct {
	*fakeMeta
	rival func()
}

func (m *overtakenMeta) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	if rival := m.rival; rival != nil {
		m.rival = nil
		rival()
	}
	return m.fakeMeta.ProposeMeta(ctx, command)
}

func (m *fakeMeta) mustApply(t *testing.T, c catalog.Change) {
	t.Helper()
	reply, err := m.ProposeMeta(t.Context(), c.Append(nil))
	must(t, err)
	if r, err := catalog.ParseResult(reply); err != nil || r.Outcome.Refused() {
		t.Fatalf("%T gives %v, %v", c, r.Outcome, err)
	}
}

// stewardDuringARestore returns a steward whose catalog has the keyspace "a", and its successor.
func stewardDuringARestore(t *testing.T) (_ *Steward, _ *fakeMeta, _, _ catalog.Group) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces = someKeyspaces{}
	for i := range m.view.Topology.Nodes {
		m.view.Topology.Nodes[i].Upgraded, m.view.Topology.Nodes[i].TopLevel = true, level.Top
	}
	m.view.Upgraded = true
	m.mustApply(t, catalog.RaiseLevel{To: level.Top})

	live := m.view.Groups[1]
	live.Kind, live.Name, live.Access.Open = catalog.KeyspaceKind, "a", true
	successor := live
	successor.ID, successor.Name, successor.Until = live.ID+1, "a-restoring", 1
	successor.Access = catalog.Access{Suspended: true}
	m.view.Groups = append(slices.Clip(m.view.Groups[:1]), live, successor)
	m.view.Names = []catalog.Keyspace{
		{Name: live.Name, Group: live.ID}, {Name: successor.Name, Group: successor.ID},
	}
	return s, m, live, successor
}

func TestAChangeFollowsTheNameToARestoredKeyspace(t *testing.T) {
	for name, c := range map[string]struct {
		change func(context.Context, *Admin) error
		holds  func(*catalog.View, catalog.Group) bool
	}{
		"close": {
			func(ctx context.Context, a *Admin) error { return a.SetKeyspaceOpen(ctx, "a", false) },
			func(_ *catalog.View, g catalog.Group) bool { return !g.Access.Open },
		},
		"set": {
			func(ctx context.Context, a *Admin) error { return a.SetKeyspace(ctx, "a", "audit-writes", "on") },
			func(v *catalog.View, g catalog.Group) bool { return v.AuditsWrites(g.ID) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, m, live, successor := stewardDuringARestore(t)
			s.cfg.Meta = &overtakenMeta{m, func() {
				m.mustApply(t, catalog.Swap{ID: successor.ID, Old: live.ID, Name: "a", OldName: "a-replaced", Until: 1})
			}}

			must(t, c.change(t.Context(), s.Admin()))
			if g, _ := m.View().FindGroup(successor.ID); g.Name != "a" || !c.holds(m.View(), g) {
				t.Errorf("the change was acknowledged, and the restored keyspace lacks it: %+v", g)
			}
		})
	}
}

// forgetfulMeta loses the answer to the first proposal, and then lets another change into group 0.
type forgetfulMeta struct{ overtakenMeta }

func (m *forgetfulMeta) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	reply, err := m.fakeMeta.ProposeMeta(ctx, command)
	if rival := m.rival; rival != nil {
		m.rival = nil
		rival()
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome}
	}
	return reply, err
}

func TestASwapWhoseAnswerWasLostIsNotReportedAsRefused(t *testing.T) {
	s, m, live, successor := stewardDuringARestore(t)
	s.cfg.Meta = &forgetfulMeta{overtakenMeta{m, func() {
		m.mustApply(t, catalog.SetAside{ID: successor.ID, Name: "a", NewName: "a-aside", Until: catalog.Forever})
	}}}
	_, err := s.swap(t.Context(), s.newSwap(t.Context(), Swap{Name: "a", Old: live.ID, Successor: successor.ID}), catalog.Policy{})
	if wire.CodeOf(err) != wire.CodeUnknownOutcome {
		t.Errorf("the keyspaces are %v, and the swap has ended with %v", m.View().Keyspaces(), err)
	}
}

func TestOfTwoAddressesForANewNodeOneIsRefused(t *testing.T) {
	for rivals, want := range map[string]wire.Code{"127.0.0.1:7": 0, "127.0.0.1:8": wire.CodeConflict} {
		s, m := newTestSteward(t)
		s.cfg.Meta = &overtakenMeta{m, func() { m.mustApply(t, catalog.ListNode{ID: 77, Addr: rivals}) }}
		err := s.Admin().AddNode(t.Context(), 77, "127.0.0.1:7")
		if wire.CodeOf(err) != want || (err == nil) != (want == 0) {
			t.Errorf("after a rival has added the node at %s: %v, want the code %d", rivals, err, want)
		}
	}
}

func TestSuccessorBringsNoSettingsToANameThatWasFreed(t *testing.T) {
	s, m, live, successor := stewardDuringARestore(t)
	m.mustApply(t, catalog.SetGroupSettings{ID: live.ID, Settings: catalog.GroupSettings{AuditWrites: true}})
	m.mustApply(t, catalog.PrepareSwap{ID: successor.ID, Name: "a"})
	m.mustApply(t, catalog.SetAside{ID: live.ID, Name: "a", NewName: "a-aside", Until: catalog.Forever})

	_, err := s.swap(t.Context(), s.newSwap(t.Context(), Swap{Name: "a", Successor: successor.ID}), catalog.Policy{})
	if _, isTaken := m.View().Keyspace("a"); isTaken || !errors.Is(err, ErrNameMoved) {
		t.Errorf("the swap gives %v, and the name is taken: %t", err, isTaken)
	}
}
