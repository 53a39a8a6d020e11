//go:build integration

package disaster_test

import (
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

// In Kubernetes, pods come back on empty volumes by themselves, and ask to join. The first is
// admitted. The second would take the keyspace's majority, so it waits until its disk is given up.
func TestAKeyspaceIsRecoveredAfterItsNodesHaveRejoinedEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

		s.Restart(voters[1])
		admin, recovered := s.Client(), make(chan struct{})
		go func() {
			defer close(recovered)
			time.Sleep(8 * time.Second) // the second node asks, and the survivor misses its quorum
			r, err := disaster.Recover(s.ctx, admin, disaster.Request{LostDisks: voters[2:]})
			if err != nil || len(r.Groups) == 0 || !slices.Equal(r.LostDisks, voters[2:]) {
				t.Errorf("the recovery: %+v, %v", r, err)
			}
		}()
		s.Restart(voters[2]) // returns once the node is admitted
		<-recovered

		s.put(voters[1], "default", "later")
		s.awaitHealthy()
		s.expectKey(voters[1], "default", "kept")
	})
}
