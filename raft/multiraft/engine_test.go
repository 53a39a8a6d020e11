package multiraft

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/leak"
	"flotilla/raft/wire"
)

// Propose at each of three nodes, with the result.
func TestProposeAtEachNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, 3, 0, 1)
		c.leader(1)
		for id, n := range c.nodes {
			res := mustPropose(t, n.engine, 1, fmt.Sprintf("from %d", id))
			if got, want := string(res.Value[2:]), fmt.Sprintf("from %d", id); got != want {
				t.Errorf("node %d: result %q, want %q", id, res.Value, want)
			}
			if res.Index == 0 || res.Term == 0 {
				t.Errorf("node %d: result without place: %+v", id, res)
			}
		}

		for id, n := range c.nodes {
			got, err := n.engine.Query(timeoutCtx(time.Second), 1, nil)
			if err != nil || string(got) != "3" {
				t.Errorf("node %d: query %q, %v; want 3", id, got, err)
			}
		}

		_, err := c.nodes[1].engine.Propose(context.Background(), 99, nil)
		if wire.CodeOf(err) != wire.CodeUnknownGroup {
			t.Errorf("unknown group: %v", err)
		}
	})
}

// The number of goroutines does not depend on the number of groups. They are counted when idle,
// because a burst of work adds appliers.
func TestGoroutinesDoNotGrowWithGroups(t *testing.T) {
	count := func(groups int) (n int) {
		var ids []wire.GroupID
		for g := range wire.GroupID(groups) {
			ids = append(ids, g)
		}
		synctest.Test(t, func(t *testing.T) {
			c := newCluster(t, 1, ids...)
			before := leak.Running()
			c.start(1)
			synctest.Wait()
			n = len(before.Since())
		})
		return n
	}
	if few, many := count(1), count(1000); few != many || many > 25 {
		t.Errorf("%d goroutines for one group, %d for 1000", few, many)
	}
}

// Ready once group 0 has applied an entry of the current leader's term here, for early and late
// observers alike.
func TestReadyOnceGroupZeroHasAppliedTheLeadersTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 0, 1)
		c.start(1)
		time.Sleep(5 * time.Second)
		if isClosed(c.nodes[1].engine.Ready()) {
			t.Fatal("ready alone")
		}

		c.start(2)
		leader := c.leader(0)
		<-leader.engine.Ready()
		<-c.nodes[1].engine.Ready()
		<-c.nodes[1].engine.Ready() // late listeners see it too
		c.net.dropIf(func(_, to wire.NodeID, m *wire.Message) bool {
			return to == 3 && m.Type == wire.MsgAppend && len(m.Entries) > 0
		})
		c.start(3)
		time.Sleep(2 * time.Second)
		s, _ := c.nodes[3].engine.GroupStatus(0)
		if s.Leader != leader.id || isClosed(c.nodes[3].engine.Ready()) {
			t.Fatalf("node 3 knows leader %d and has applied nothing, ready %v",
				s.Leader, isClosed(c.nodes[3].engine.Ready()))
		}

		c.net.dropIf(nil)
		<-c.nodes[3].engine.Ready()
		synctest.Wait() // the event follows the signal
		if got := len(eventsOf[NodeReady](c.nodes[3].events)); got != 1 {
			t.Errorf("reported %d times", got)
		}

		for range 20 { // fast restarts in the same term
			c.kill(3)
			c.start(3)
			<-c.nodes[3].engine.Ready()
		}
	})
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// Config.Validate names all faults at once.
func TestValidateReportsAllFaults(t *testing.T) {
	_, err := New(Config{Workers: 9, Heartbeat: time.Second, ElectionTimeout: time.Second})
	for _, want := range []string{"self", "log store", "transport", "workers", "election timeout"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("no word of %s: %v", want, err)
		}
	}
}
