package steward

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// peerClocks has by how much the clock of each peer that answers is ahead.
type peerClocks struct {
	wallClock
	ahead map[wire.NodeID]time.Duration
}

func (c peerClocks) OfPeers(context.Context) map[wire.NodeID]time.Time {
	all := map[wire.NodeID]time.Time{}
	for id, ahead := range c.ahead {
		all[id] = time.Now().Add(ahead)
	}
	return all
}

// withFutureRevocation returns the Admin of one of three nodes, in whose catalog the name "ci" is
// revoked until six hours from now.
func withFutureRevocation(t *testing.T, at level.Level, peers map[wire.NodeID]time.Duration) (*Admin, catalog.Revocation) {
	s, m := newTestSteward(t)
	s.cfg.Keyspaces, s.cfg.Clock = someKeyspaces{}, peerClocks{ahead: peers}
	m.view.Upgraded, m.view.Finalized = true, at
	m.view.Topology.Nodes = nil
	for id := wire.NodeID(1); id <= 3; id++ {
		node := catalog.Node{ID: id, Addr: "n:" + id.String(), Generation: 5, State: catalog.NodeActive}
		node.Upgraded, node.TopLevel = true, level.Top
		m.view.Topology.Nodes = append(m.view.Topology.Nodes, node)
	}
	future := catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "ci", Until: 1 << 35}
	future.At = uint64(time.Now().Add(6 * time.Hour).Unix())
	must(t, s.Admin().revokeAll(t.Context(), []catalog.Revocation{future}))
	return s.Admin(), future
}

func isRevokedInFuture(a *Admin) bool {
	r, _ := a.View().FindRevocation(catalog.RevokedKeyspace, "ci")
	return int64(r.At) >= time.Now().Unix()
}

func TestAMajorityOfClocksCorrectsARevocation(t *testing.T) {
	type peers = map[wire.NodeID]time.Duration
	for name, test := range map[string]struct {
		at             level.Level
		peers          peers
		fails, remains bool
	}{
		"all are right":        {at: level.Version11, peers: peers{2: 0, 3: 0}},
		"one is down":          {at: level.Version11, peers: peers{2: 0}},
		"one is still fast":    {at: level.Version11, peers: peers{2: 0, 3: 6 * time.Hour}},
		"this one is slow":     {at: level.Version11, peers: peers{2: 7 * time.Hour, 3: 7 * time.Hour}, remains: true},
		"too few answer":       {at: level.Version11, peers: peers{9: 0}, fails: true, remains: true},
		"it is not yet stored": {at: level.Version10, peers: peers{2: 0, 3: 0}, fails: true, remains: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, future := withFutureRevocation(t, test.at, test.peers)
				err := a.Revoke(t.Context(), future)
				if (err != nil) != test.fails || isRevokedInFuture(a) != test.remains {
					t.Errorf("the error is %v, and the revocations are %+v", err, a.View().Revocations())
				}
			})
		})
	}
}

func TestNothingElseMakesOrUndoesACorrection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, peers := t.Context(), map[wire.NodeID]time.Duration{2: 0, 3: 0}
		a, future := withFutureRevocation(t, level.Version11, peers)
		must(t, a.RevokeName(ctx, future))
		must(t, a.RepeatRevocation(ctx, future))
		must(t, a.ReuseKeyspaceName(ctx, "ci", protocol.ReuseOptions{}))
		if !isRevokedInFuture(a) {
			t.Fatalf("the time has fallen without an operator's revocation")
		}

		must(t, a.Revoke(ctx, future))
		corrected := a.View().Revocations()
		time.Sleep(time.Hour)
		must(t, a.RepeatRevocation(ctx, future))
		if got := a.View().Revocations(); got[0] != corrected[0] {
			t.Errorf("a saved revocation has changed %+v to %+v", corrected[0], got[0])
		}
		for c := range certauth.CompareRevocations(corrected, []catalog.Revocation{future}) {
			t.Errorf("a restore or a standby would repeat %+v", c.Revocation)
		}

		standby, _ := withFutureRevocation(t, level.Version11, peers)
		future.Name, future.Origin, corrected[0].Name = "copied", 7, "copied"
		must(t, standby.revokeAll(ctx, []catalog.Revocation{future}))
		mirror := certauth.Mirror{Source: 7, Revocations: corrected, Copies: func(string) bool { return true }}
		must(t, standby.Mirror(ctx, mirror))
		if got, _ := standby.View().FindRevocation(catalog.RevokedKeyspace, "copied"); got.At != corrected[0].At {
			t.Errorf("the standby has %+v", got)
		}
	})
}
