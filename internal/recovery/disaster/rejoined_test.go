//go:build integration

package disaster_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/recovery/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// In Kubernetes, pods come back on empty volumes by themselves. While group 0 has its quorum they
// rejoin, and so no node is gone.
func TestAKeyspaceIsRecoveredAfterItsNodesHaveRejoinedEmpty(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s, join := &site{t: t, ctx: testenv.Context(t, 30*time.Minute)}, []string(nil)
		s.Cluster = etcdtest.Simulate(t, etcdtest.Options{Nodes: 5, Host: func(c *flotilla.Config) {
			if join != nil {
				c.InitialCluster, c.Join = nil, join
			}
		}})
		s.put(1, "default", "kept")
		s.awaitHealthy()
		var voters []flotilla.NodeID
		for g := range s.Node(1).Host.View().Live() {
			if g.Name == "default" {
				voters = slices.Clone(g.Members.Voters)
			}
		}

		s.expectKey(voters[0], "default", "kept")
		join = []string{s.Node(voters[0]).Host.Addr()}
		for _, id := range voters[1:] {
			dir := s.Node(id).Dir
			s.Kill(id)
			testenv.Must(t, os.RemoveAll(dir))
		}

		for _, id := range voters[1:] {
			s.Restart(id)
		}
		// the emptied nodes try to rejoin, and the survivor notices that its groups have no quorum
		time.Sleep(5 * time.Second)
		if r := s.recover(disaster.Request{}); len(r.Groups) == 0 {
			t.Errorf("no group has needed a recovery: %+v", r)
		}
		s.put(voters[1], "default", "later")
		s.awaitHealthy()
		s.expectKey(voters[1], "default", "kept")
	})
}
