//go:build integration

package disaster_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/testutil/testenv"
)

// rebuildElsewhere creates the keyspace shop with the key "early", and keeps one of its nodes down
// until the keyspace has gone on without it. It returns that node, and the keyspace's new voters.
func (s *site) rebuildElsewhere() (former flotilla.NodeID, voters []flotilla.NodeID) {
	s.t.Helper()
	s.Create("shop")
	s.put(1, "shop", "early")
	id := s.groupOf("shop")
	g, _ := s.Node(1).Host.View().FindGroup(id)
	former = slices.Max(g.Voters)
	s.expectKey(former, "shop", "early")
	testenv.Must(s.t, s.Client().Set(s.ctx, "replace-after", "10s"))

	s.Kill(former)
	s.until("the rebuild", func(context.Context) error {
		for _, n := range s.Running() {
			g, _ = s.Node(n).Host.View().FindGroup(id)
			if g.Members.Contains(former) || !g.Settled() {
				return fmt.Errorf("node %d has %+v", n, g)
			}
		}
		return nil
	})
	testenv.Must(s.t, s.Client().Set(s.ctx, "replace-after", "off"))
	return former, g.Voters
}

// returnWithoutQuorum starts the node former, and checks that it keeps its replica of shop.
func (s *site) returnWithoutQuorum(former flotilla.NodeID) {
	s.t.Helper()
	s.Restart(former)
	time.Sleep(time.Minute)
	host := s.Node(former).Host
	g, _ := host.View().FindGroup(s.groupOf("shop"))
	if g.Members.Contains(former) {
		s.t.Fatalf("node %d has not heard of its removal", former)
	}
	if _, isKept := host.Replica(g.ID); !isKept {
		s.t.Fatalf("node %d has removed what may be the last replica", former)
	}

	status, err := s.Client().Survey(s.ctx)
	testenv.Must(s.t, err)
	for _, shown := range status.Groups {
		if shown.ID == g.ID && !slices.Equal(shown.Voters, g.Members.Voters) {
			s.t.Errorf("the status has the voters %v, want %v", shown.Voters, g.Members.Voters)
		}
	}
}

// expectNothingLeft waits until the node former has ended its old replica of shop, and checks that
// it has set nothing aside.
func (s *site) expectNothingLeft(former flotilla.NodeID) {
	s.t.Helper()
	s.until("the removal", func(context.Context) error {
		if g, _ := s.Node(former).Host.View().FindGroup(s.groupOf("shop")); g.LeftAt(former) != 0 {
			return errors.New("the old replica is still there")
		}
		return nil
	})
	foldersOf(s.t, s.Node(former).Dir, 0)
}

func TestAFormerReplicaStaysUntilItsGroupHasAQuorum(t *testing.T) {
	onSite(t, 5, 0, func(t *testing.T, s *site) {
		former, voters := s.rebuildElsewhere()
		s.lose(voters[1:]...)
		s.returnWithoutQuorum(former)

		// A restart does not end it either.
		s.Kill(former)
		s.returnWithoutQuorum(former)

		s.Restart(voters[1])
		s.Restart(voters[2])
		s.expectNothingLeft(former)
	})
}

func TestARecoverySetsTheLastFormerReplicaAside(t *testing.T) {
	onSite(t, 5, 0, func(t *testing.T, s *site) {
		former, voters := s.rebuildElsewhere()
		q := s.lose(voters...)
		s.returnWithoutQuorum(former)

		_, err := disaster.Recover(s.ctx, s.Client(), q)
		left, isIncomplete := errors.AsType[*disaster.IncompleteError](err)
		if !isIncomplete || !strings.Contains(left.Error(), "flotilla aside save") {
			t.Fatalf("the recovery: %v", err)
		}
		if !strings.Contains(left.Error(), fmt.Sprintf("node %d had left the keyspace", former)) {
			t.Errorf("the recovery does not say that the replica is old: %v", err)
		}
		expectKeyIn(t, foldersOf(t, s.Node(former).Dir, 1)[0], "shop", "early")
	})
}

// A former replica that has started again counts as no voter, so a recovery must not wait for it.
func TestARecoveryGoesOnFromAMemberBesideAFormerReplica(t *testing.T) {
	onSite(t, 5, 0, func(t *testing.T, s *site) {
		former, voters := s.rebuildElsewhere()
		s.put(voters[0], "shop", "late")
		s.expectKey(voters[0], "shop", "late")
		q := s.lose(voters[1:]...)
		s.returnWithoutQuorum(former)
		s.Kill(former)
		s.returnWithoutQuorum(former)

		s.recover(q)
		s.expectKey(former, "shop", "late")
		s.expectNothingLeft(former)
	})
}
