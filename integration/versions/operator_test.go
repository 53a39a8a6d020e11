//go:build integration

package versions_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/integration/versions"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/snapshotstream/archive"
)

// site is a simulated cluster of three complete nodes, which an operator can reach.
type site struct {
	*etcdtest.Cluster
	t   *testing.T
	ctx context.Context
	// knows is the machine version of the nodes that start from now on.
	knows uint32
}

// halfUpgraded runs test with a cluster at machine version 1, whose nodes all know version 2.
// Without counters, its data group is one of kv.
func halfUpgraded(t *testing.T, counters bool, test func(*testing.T, *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{t: t, ctx: testenv.Context(t, 10*time.Minute), knows: 1}
		s.Cluster = etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			knows := s.knows
			cfg.MachineVersion = knows
			if counters {
				cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &versions.Counter{Knows: knows} }
				versions.Declare(cfg, knows)
			}
		}})
		s.knows = 2
		for _, id := range s.Running() {
			s.Kill(id)
			s.Restart(id)
		}
		time.Sleep(5 * time.Second)
		test(t, s)
	})
}

func (s *site) propose(command string) error {
	_, err := s.Node(1).Host.Group(1).ProposeWait(s.ctx, []byte(command))
	return err
}

func (s *site) finalize() {
	s.t.Helper()
	_, err := ops.FinalizeUpgrade.Call(s.ctx, s.Client(), ops.None{})
	check(s.t, err)
}

func TestOperatorSeesTheWaitingVersion(t *testing.T) {
	halfUpgraded(t, true, func(t *testing.T, s *site) {
		show := func() (ops.Upgrade, bool) {
			u, err := ops.ShowUpgrade.Call(s.ctx, s.Client(), ops.None{})
			check(t, err)
			status, err := s.Client().Survey(s.ctx)
			check(t, err)
			return u, slices.ContainsFunc(status.Findings, func(f protocol.Finding) bool {
				return f.Code == "upgrade_pending" && strings.Contains(f.Text, "machine version 2")
			})
		}
		u, warned := show()
		if !strings.Contains(fmt.Sprint(u.PendingFeatures), "machine version 2") || u.Blocker != "" || !warned {
			t.Errorf("with all nodes upgraded: %+v, and a finding: %v", u, warned)
		}

		s.Kill(3)
		time.Sleep(5 * time.Second)
		if u, _ := show(); !strings.Contains(u.Blocker, "start or remove node 3") {
			t.Errorf("with a node down: %+v", u)
		}
		s.Restart(3)
		time.Sleep(5 * time.Second)
		s.finalize()
		if u, warned := show(); len(u.PendingFeatures) > 0 || u.Blocker != "" || warned {
			t.Errorf("after the upgrade: %+v, and a finding: %v", u, warned)
		}
	})
}

func TestSaveThatSpansTheFinalizationHasTheNewVersion(t *testing.T) {
	halfUpgraded(t, true, func(t *testing.T, s *site) {
		path := filepath.Join(t.TempDir(), "spanning")
		saveAround(t, s.Client(), path, func() {
			s.finalize()
			check(t, s.propose("2:dec"))
		})

		f, err := os.Open(path)
		check(t, err)
		defer f.Close()
		r, err := archive.NewReader(f)
		check(t, err)
		if got := r.Catalog().Machine(); got.Required != 2 {
			t.Errorf("the archive's catalog has %+v", got)
		}
	})
}

// Only groups of kv and keyspaces are recovered in place.
func TestRecoveryKeepsTheMachineVersion(t *testing.T) {
	for finalized, want := range map[bool]uint32{false: 1, true: 2} {
		halfUpgraded(t, false, func(t *testing.T, s *site) {
			if finalized {
				s.finalize()
			}
			s.Kill(2)
			s.Kill(3)
			_, err := disaster.Recover(s.ctx, s.Client(), disaster.Request{Gone: []flotilla.NodeID{2, 3}})
			check(t, err)
			if got := s.Node(1).Host.MachineVersion(); got != want {
				t.Errorf("finalized: %v, and the recovered cluster is at %d", finalized, got)
			}

			s.Kill(1)
			s.knows = 1
			if err := s.TryRestart(1); errors.Is(err, flotilla.ErrMachineVersion) != finalized {
				t.Errorf("finalized: %v, and the old program gets %v", finalized, err)
			}
		})
	}
}
