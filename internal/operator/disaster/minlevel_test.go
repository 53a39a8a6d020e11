//go:build integration

package disaster_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/server/etcd/etcdtest"
)

// The tests run at two levels below the minimum serving level. A cluster whose founders lack the
// top level stays at bornAt, and lastBelow is that of a cluster whose upgrade to the last release
// is not finalized.
const (
	bornAt    level.Level = 2
	lastBelow             = level.MinServing - 1
)

// oldFounders is siteTB for three nodes below the minimum serving level, where this version makes
// no keyspace. Once they are open, it makes the keyspaces default and shop with the command of an
// older version.
type oldFounders struct {
	siteTB
	probes  []*probe.Node
	hasMade bool
}

func (tb *oldFounders) Context() context.Context {
	tb.probes = slices.DeleteFunc(tb.probes, func(p *probe.Node) bool { return p.ProposeMeta == nil })
	if len(tb.probes) == 3 && !tb.hasMade {
		tb.hasMade = true
		go makeOldKeyspaces(tb.site.ctx, tb.probes[0])
	}
	ctx := tb.siteTB.Context()
	tb.probes = append(tb.probes, probe.From(ctx))
	return ctx
}

func makeOldKeyspaces(ctx context.Context, at *probe.Node) {
	for _, name := range []string{"default", "shop"} {
		create := catalog.CreateGroup{Kind: catalog.KeyspaceKind, Name: name, Voters: nodeIDs{1, 2, 3}}.Append(nil)
		for syncutil.Sleep(ctx, 2*time.Second) == nil {
			if _, err := at.ProposeMeta(ctx, create); err == nil {
				break
			}
		}
	}
}

// belowMinLevel runs test on three nodes that play an older version, in a cluster at the given
// level. The keyspace default has the key "kept".
func belowMinLevel(t *testing.T, at level.Level, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, ctx: testenv.Context(t, 30*time.Minute), top: lastBelow}
		s.Cluster = etcdtest.Simulate(&oldFounders{siteTB: siteTB{t, s}}, etcdtest.Options{Nodes: 3})
		s.until("the level", func(ctx context.Context) error {
			if at != bornAt {
				_, _ = s.Node(1).Host.Group(0).Propose(ctx, catalog.RaiseLevel{To: at}.Append(nil))
			}
			if reached := s.Node(1).Host.View().Level(); reached != at {
				return fmt.Errorf("the cluster is at level %d", reached)
			}
			return nil
		})
		s.Create("shop")
		s.put(1, "default", "kept")
		test(t, s)
	})
}

// upgrade restarts nodes with this version.
func (s *site) upgrade(nodes ...flotilla.NodeID) {
	s.top = 0
	s.lose(nodes...)
	for _, id := range nodes {
		s.Restart(id)
	}
	time.Sleep(20 * time.Second)
}

func (s *site) expectMinLevel(r disaster.Result) {
	s.t.Helper()
	if at := s.Node(1).Host.View().Level(); at != level.MinServing || !r.Finalizes {
		s.t.Errorf("the cluster is at level %d, and the result is %+v", at, r)
	}
}

func TestALostQuorumIsRecoveredBelowMinLevel(t *testing.T) {
	for _, at := range []level.Level{bornAt, lastBelow} {
		belowMinLevel(t, at, func(t *testing.T, s *site) {
			q := s.lose(2, 3)
			s.upgrade(1)
			q.Confirm = func(plan *disaster.Result) error {
				if !plan.Finalizes || slices.ContainsFunc(plan.Groups, func(g ops.GroupRecovery) bool { return g.Problem != "" }) {
					t.Errorf("at level %d, the plan is %+v", at, plan)
				}
				return nil
			}
			s.expectMinLevel(s.recover(q))
			s.expectKey(1, "default", "kept")
			s.put(1, "default", "new")
		})
	}
}

// The nodes alone see to the minimum serving level and to the list, as they must for the last
// release's command.
func TestALostMemberIsListedAsGoneBelowMinLevel(t *testing.T) {
	belowMinLevel(t, bornAt, func(t *testing.T, s *site) {
		s.lose(3)
		s.upgrade(1, 2)
		_, err := ops.Recover.Call(s.ctx, s.Client(), ops.LostNodes{Nodes: nodeIDs{3}, WithQuorum: true})
		testenv.Must(t, err)
		if v := s.Node(1).Host.View(); v.Level() != level.MinServing || !slices.Equal(v.Recovery().Gone, nodeIDs{3}) {
			t.Errorf("at level %d, the catalog has %+v", v.Level(), v.Recovery())
		}
		s.expectKey(2, "default", "kept")
	})
}

func TestTheBackupIsUsedBelowMinLevel(t *testing.T) {
	for _, isNamed := range []bool{false, true} {
		belowMinLevel(t, lastBelow, func(t *testing.T, s *site) {
			location := t.TempDir()
			testenv.Must(t, s.Client().ConfigureBackup(s.ctx, catalog.Backup{To: location}))
			time.Sleep(20 * time.Second)
			s.Isolate(1)
			time.Sleep(10 * time.Second)
			s.put(2, "default", "late")
			testenv.Must(t, admintest.Of(s.Node(2).Host).Lifecycle.SetSuspended(s.ctx, "shop", true))
			time.Sleep(30 * time.Second)
			q := s.lose(2, 3)
			s.upgrade(1)

			var options disaster.BackupOptions
			if isNamed {
				options = from(location + "/")
			}
			admin := s.Client()
			saved := disaster.NewBackup(admin, options)
			defer saved.Close()
			q.Backup = saved
			q.Confirm = func(plan *disaster.Result) error {
				hasProblem := slices.ContainsFunc(plan.Groups, func(g ops.GroupRecovery) bool { return g.Problem != "" })
				if hasProblem || !strings.Contains(fmt.Sprint(plan.Notes), "the suspension of keyspace shop") {
					t.Errorf("the plan is %+v", plan)
				}
				return nil
			}
			r, err := disaster.Recover(s.ctx, admin, q)
			testenv.Must(t, err)
			s.expectMinLevel(r)
			s.expectKey(1, "default", "late")
			if !s.Node(1).Host.View().IsSuspended(s.groupOf("shop")) {
				t.Error("the suspension is lost")
			}
		})
	}
}

func TestLostDisksBelowMinLevel(t *testing.T) {
	for at, isRefused := range map[level.Level]bool{bornAt: true, lastBelow: false} {
		belowMinLevel(t, at, func(t *testing.T, s *site) {
			time.Sleep(5 * time.Second)
			s.top = 0
			s.unmount(2, 3)
			s.upgrade(1)
			r, err := disaster.Recover(s.ctx, s.Client(), disaster.Request{LostDisks: nodeIDs{2, 3}})
			if isRefused {
				if err == nil || !strings.Contains(err.Error(), "name the nodes in --gone") {
					t.Fatalf("at level %d, the recovery ends with: %v", at, err)
				}
				r, err = disaster.Recover(s.ctx, s.Client(), disaster.Request{Gone: nodeIDs{2, 3}})
			}
			testenv.Must(t, err)
			s.expectMinLevel(r)
			s.expectKey(1, "default", "kept")
		})
	}
}

// unfinalized answers for the upgrade as nodes below the minimum serving level do whose highest
// level is top. They reach the minimum serving level after three requests, or by a finalization.
type unfinalized struct {
	disaster.Cluster
	top                  level.Level
	asked, finalizations int
}

func (c *unfinalized) Command(ctx context.Context, name string, request []byte) ([]byte, error) {
	switch name {
	case ops.FinalizeUpgrade.Name:
		c.finalizations++
	case ops.ShowUpgrade.Name:
		c.asked++
	default:
		return c.Cluster.Command(ctx, name, request)
	}
	u := ops.Upgrade{Level: lastBelow, Top: c.top}
	if c.finalizations > 0 || c.asked > 3 {
		u.Level = level.MinServing
	}
	return ops.ShowUpgrade.EncodeReply(u)
}

func TestOnlyTheUpgradeToTheLastReleaseIsFinalized(t *testing.T) {
	for name, c := range map[string]struct {
		top           level.Level
		gone          nodeIDs
		announces     bool
		finalizations int
	}{
		"this version":                    {level.MinServing + 1, nodeIDs{2, 3}, true, 0},
		"the last release":                {level.MinServing, nodeIDs{2, 3}, true, 1},
		"the same, with only a node lost": {level.MinServing, nodeIDs{3}, false, 0},
	} {
		onSite(t, 3, 0, func(t *testing.T, s *site) {
			q, nodes := s.lose(c.gone...), &unfinalized{top: c.top}
			q.Intercept = func(admin *client.Client) disaster.Cluster {
				nodes.Cluster = admin
				return nodes
			}
			if r := s.recover(q); r.Finalizes != c.announces || nodes.finalizations != c.finalizations {
				t.Errorf("%s: %d finalizations, and the result %+v", name, nodes.finalizations, r)
			}
		})
	}
}

func TestSurvivorsOlderThanTheLastReleaseAreRefused(t *testing.T) {
	onSite(t, 3, 0, func(t *testing.T, s *site) {
		q := s.lose(3)
		q.Intercept = func(admin *client.Client) disaster.Cluster { return &unfinalized{Cluster: admin, top: lastBelow} }
		_, err := disaster.Recover(s.ctx, s.Client(), q)
		if !strings.Contains(fmt.Sprint(err), "older than 0.10") || len(s.Node(1).Host.View().Members()) != 3 {
			t.Errorf("the members are %v, after: %v", s.Node(1).Host.View().Members(), err)
		}
	})
}
