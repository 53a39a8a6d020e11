//go:build integration

package disaster_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/format/level"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
	"flotilla/kv"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/server/etcd/etcdtest"
)

// restartLastReplica kills all voters of group 1, and starts one of them again. It returns that
// node, a client of a node without a replica, and the request that gives up the other voters.
// The cluster must have more nodes than the group's three.
func (s *site) restartLastReplica() (flotilla.NodeID, *client.Client, disaster.Request) {
	group, _ := s.Node(1).Host.View().FindGroup(1)
	voters := slices.Clone(group.Members.Voters)
	s.lose(voters...)
	outsider := s.Running()[0]
	s.Restart(voters[0])
	time.Sleep(10 * time.Second) // the survivors connect

	admin, err := client.Direct(s.NativeConfig(outsider, pki.AllRights()))
	testenv.Must(s.t, err)
	s.t.Cleanup(func() { _ = admin.Close() })
	return voters[0], admin, disaster.Request{Gone: voters[1:]}
}

// The survivor has not stored that its last write is committed. So it serves no read until it has a
// leader, which only the recovery can give it.
func TestARestartedSurvivorIsRecoveredThroughANodeWithoutAReplica(t *testing.T) {
	onSite(t, 5, level.Top, func(t *testing.T, s *site) {
		s.awaitHealthy()
		_, err := s.Client().Put(s.ctx, []byte("kept"), nil)
		testenv.Must(t, err)
		time.Sleep(10 * time.Millisecond) // the write reaches all voters, but none falls asleep
		survivor, admin, q := s.restartLastReplica()
		if replica, _ := s.Node(survivor).Host.Replica(1); replica.Condition != multiraft.Replaying {
			t.Fatalf("the survivor is %v, so the test shows nothing", replica.Condition)
		}

		_, err = disaster.Recover(s.ctx, admin, q)
		testenv.Must(t, err)
		_, err = admin.Get(s.ctx, []byte("kept"))
		testenv.Must(t, err)
	})
}

// otherMachine holds a machine of package kv, but understands none of its queries or commands.
type otherMachine struct{ flotilla.StateMachine }

func (otherMachine) Query([]byte) ([]byte, error) { return nil, errors.New("an unknown query") }

func (otherMachine) Apply([]flotilla.Command) ([][]byte, error) {
	return nil, errors.New("an unknown command")
}

func TestAnotherMachineIsRecoveredThroughANodeWithoutAReplica(t *testing.T) {
	wrap := func(c *flotilla.Config) {
		c.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return otherMachine{kv.New()} }
	}
	onSiteWith(t, etcdtest.Options{Nodes: 5, Host: wrap}, level.Top, func(t *testing.T, s *site) {
		s.awaitHealthy()
		survivor, admin, q := s.restartLastReplica()
		_, err := disaster.Recover(s.ctx, admin, q)
		testenv.Must(t, err)
		if replica, _ := s.Node(survivor).Host.Replica(1); replica.Err != nil || replica.Leader == 0 {
			t.Errorf("the survivor has the leader %d, and the error %v", replica.Leader, replica.Err)
		}
	})
}
