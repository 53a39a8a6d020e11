package library_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/testenv"
)

// threeCounters runs f on fake time with three nodes and one data group.
func threeCounters(t *testing.T, f func(t *testing.T, c *clustertest.Cluster)) {
	synctest.Test(t, func(t *testing.T) {
		f(t, clustertest.Start(t, 3, flotilla.Config{
			Groups:     1,
			NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return &counter{} },
		}))
	})
}

func TestOnlyTheLeaderWorks(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		var mu sync.Mutex
		var working []flotilla.NodeID
		returned := make(chan flotilla.NodeID, 3)
		for _, id := range c.Running() {
			group := c.Node(id).Group(1)
			go func() {
				group.WhileLeader(t.Context(), func(ctx context.Context) {
					mu.Lock()
					working = append(working, id)
					mu.Unlock()
					<-ctx.Done()
					mu.Lock()
					working = slices.DeleteFunc(working, func(n flotilla.NodeID) bool { return n == id })
					mu.Unlock()
				})
				returned <- id
			}()
		}

		wantLeaderAtWork := func(when string) {
			t.Helper()
			time.Sleep(30 * time.Second)
			leader := c.Leader(1)
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(working, []flotilla.NodeID{leader}) {
				t.Fatalf("%s: node %d leads, and %v work", when, leader, working)
			}
		}
		wantLeaderAtWork("at first")
		if s, _ := c.Node(1).Replica(1); !s.Asleep {
			t.Error("the group is kept awake")
		}

		c.Partition(c.Leader(1))
		wantLeaderAtWork("with the first leader cut off")
		c.Heal()
		wantLeaderAtWork("after the partition")
		stopped := c.Leader(1)
		c.Kill(stopped)
		if id := <-returned; id != stopped {
			t.Errorf("WhileLeader has returned at node %d, and node %d has stopped", id, stopped)
		}
		wantLeaderAtWork("after a crash")
	})
}

func TestProposeWaitOutlastsAnElection(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Partition(1)
		time.Sleep(10 * time.Second)
		group := c.Node(1).Group(1)
		soon := testenv.Context(t, time.Second)
		_, err := group.ProposeWait(soon, []byte("1"))
		if flotilla.CodeOf(err) != flotilla.CodeNoLeader || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("without a majority: %v", err)
		}

		proposed := make(chan error)
		go func() {
			_, err := group.ProposeWait(t.Context(), []byte("10"))
			proposed <- err
		}()
		time.Sleep(10 * time.Second)
		c.Heal()
		check(t, <-proposed)
		if got := sum(t, c.Node(1), 1); got != 10 {
			t.Errorf("the sum is %d, want 10", got)
		}
	})
}

func TestQueryWaitOutlastsAnElection(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Partition(1)
		time.Sleep(10 * time.Second)
		group := c.Node(1).Group(1)
		_, err := group.QueryWait(testenv.Context(t, 20*time.Second), nil)
		if flotilla.CodeOf(err) != flotilla.CodeNoLeader || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("without a majority: %v", err)
		}

		time.AfterFunc(20*time.Second, c.Heal)
		_, err = group.QueryWait(t.Context(), nil)
		check(t, err)
	})
}

func TestProposeWaitRepeatsNothingThatMayBeApplied(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Leader(1)
		add(t, c.Node(leader), 1, 1)
		c.Partition(leader)
		ctx := testenv.Context(t, time.Minute)
		_, err := c.Node(leader).Group(1).ProposeWait(ctx, []byte("1"))
		if flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome || ctx.Err() != nil {
			t.Errorf("a leader that was cut off: %v", err)
		}
		_, err = c.Node(c.Leader(1)).Group(99).ProposeWait(ctx, nil)
		if flotilla.CodeOf(err) != flotilla.CodeUnknownGroup || ctx.Err() != nil {
			t.Errorf("a group that does not exist: %v", err)
		}
	})
}

func TestAnUnknownOutcomeNamesItsGroup(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		leader := c.Leader(1)
		follower := c.Node(leader%3 + 1)
		add(t, follower, 1, 1)
		c.Partition(follower.NodeID())
		_, err := follower.Group(1).Propose(t.Context(), []byte("1"))
		if e, ok := errors.AsType[*flotilla.Error](err); !ok || !e.Ambiguous() || e.Group != 1 {
			t.Errorf("a command of a follower that was cut off: %v", err)
		}
	})
}

func TestWaitsEndWithTheNode(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Partition(1)
		c.Restart(1)
		node := c.Node(1)
		soon := testenv.Context(t, time.Second)
		if err := node.WaitReady(soon); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a node that is cut off: %v", err)
		}

		ended := make(chan error)
		go func() { ended <- node.WaitReady(t.Context()) }()
		go func() {
			_, err := node.Group(1).ProposeWait(t.Context(), []byte("1"))
			ended <- err
		}()
		time.Sleep(time.Second)
		c.Stop(1)
		for range 2 {
			if err := <-ended; flotilla.CodeOf(err) != flotilla.CodeStopped {
				t.Errorf("after Close: %v", err)
			}
		}
	})
}

func TestWaitReadyReturnsTheFailure(t *testing.T) {
	threeCounters(t, func(t *testing.T, c *clustertest.Cluster) {
		joined := c.Node(c.Join())
		check(t, c.Node(c.Leader(0)).Admin().RemoveNode(t.Context(), joined.NodeID(), flotilla.Gently))
		// returns when the node fails
		joined.Group(1).WhileLeader(t.Context(), func(ctx context.Context) { <-ctx.Done() })
		if err := joined.WaitReady(t.Context()); !errors.Is(err, flotilla.ErrRemoved) {
			t.Errorf("a node that was removed: %v", err)
		}
	})
}
