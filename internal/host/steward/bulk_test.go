package steward

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// queuedLog is a leader's log whose commands are applied only when somebody waits.
type queuedLog struct {
	Engine
	Meta
	s            *Steward
	queue        [][]byte
	afterBarrier func()
	behind       error
}

func (l *queuedLog) CatchUp(ctx context.Context) error {
	for ; len(l.queue) > 0; l.queue = l.queue[1:] {
		if _, err := l.s.cfg.Meta.ProposeMeta(ctx, l.queue[0]); err != nil {
			return err
		}
	}
	return l.behind
}

func (l *queuedLog) Barrier(ctx context.Context, _ wire.GroupID) error {
	defer l.afterBarrier()
	return l.CatchUp(ctx)
}

func (l *queuedLog) SubmitHere(ctx context.Context, command []byte) func() error {
	if err := l.s.Vet(command); err != nil {
		return func() error { return err }
	}
	l.queue = append(l.queue, command)
	return func() error { return l.CatchUp(ctx) }
}

func TestBulkPlanYields(t *testing.T) {
	place := catalog.PlaceGroup{ID: 1, Voters: []wire.NodeID{2}, IfVersion: 1}
	for name, c := range map[string]struct {
		command   catalog.Change
		inherited bool
		want      wire.NodeID
	}{
		"to a queued placement":             {place, false, 2},
		"to a placement of the last leader": {place, true, 2},
		"to a drain":                        {catalog.SetNodeState{ID: 2, State: catalog.NodeDraining, IfVersion: 1}, false, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, m := fourNodeSteward(t)
				l := &queuedLog{Meta: m, s: s, afterBarrier: func() {}}
				s.cfg.Engine, s.cfg.Meta = l, l
				if c.inherited {
					l.queue = append(l.queue, c.command.Append(nil))
				} else {
					l.afterBarrier = func() { l.SubmitHere(t.Context(), c.command.Append(nil)) }
				}

				// the second plan has nothing to yield to
				for _, want := range []wire.NodeID{c.want, 3} {
					err := s.placeAll(t.Context(), PlaceAll{
						m.View(),
						[]catalog.PlaceGroup{{ID: 1, Voters: []wire.NodeID{3}}},
					})
					if err == nil {
						err = l.CatchUp(t.Context())
					}
					if got := m.View().Groups[1].Voters[0]; err != nil || got != want {
						t.Errorf("placed on node %d, want %d: %v", got, want, err)
					}
					l.afterBarrier = func() {}
					time.Sleep(2 * bulkHoldTime)
				}
			})
		})
	}
}

// busyMeta raises the topology's version before each proposal, while it has reports left.
type busyMeta struct {
	*fakeMeta
	reports int
}

func (m *busyMeta) ProposeMeta(ctx context.Context, command []byte) ([]byte, error) {
	m.reports--
	if m.reports >= 0 {
		m.view.Topology.Version++
	}
	return m.fakeMeta.ProposeMeta(ctx, command)
}

// An eighth of the groups move at once, and each raises the version four times.
func TestDrainOutlastsMovesUnderWay(t *testing.T) {
	s, m := fourNodeSteward(t)
	_, err := s.Admin().CreateGroups(t.Context(), "", 160)
	must(t, err)
	s.cfg.Meta = &busyMeta{m, 160 / 8 * 4}
	testenv.NoError(t, s.Admin().DrainNode(t.Context(), 2))
}

func TestUnconfirmedRefusalIsNotFinal(t *testing.T) {
	s, m := fourNodeSteward(t)
	s.cfg.Meta = &queuedLog{Meta: m, behind: &wire.Error{Code: wire.CodeNoLeader}}
	if err := s.Admin().DeleteGroup(t.Context(), 77); wire.CodeOf(err) != wire.CodeNoLeader {
		t.Error(err)
	}
}
