//go:build e2e

package integration

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"flotilla/integration/internal/testbed"
)

// killPoint is a moment of a join or a removal at which a node is killed. The moment has come when
// reached returns nil.
type killPoint struct {
	name string
	// leaves says that the moment is one of the removal, else it is one of the join.
	leaves  bool
	reached func(c *testCluster, id int) error
	// victim is the process to kill: the node that comes or goes, or the leader of a group.
	victim func(t *testing.T, c *testCluster, id int) int
}

// killPoints returns ten kill points: of the joiner and of leaders, before and after each
// committed change.
func killPoints() []killPoint {
	itself := func(_ *testing.T, _ *testCluster, id int) int { return id }
	leads := func(group uint64) func(*testing.T, *testCluster, int) int {
		return func(t *testing.T, c *testCluster, _ int) int { return c.leaderNow(t, group) }
	}
	return []killPoint{
		{"joiner, at once", false, func(*testCluster, int) error { return nil }, itself},
		{"joiner, admitted", false, nodeIs("up"), itself},
		{"joiner, a learner", false, hasReplica(false), itself},
		{"joiner, a voter", false, hasReplica(true), itself},
		{"metadata leader, joiner admitted", false, nodeIs("up"), leads(0)},
		{"metadata leader, replicas move", false, hasReplica(false), leads(0)},
		{"leader of data, replicas move", false, hasReplica(false), leads(1)},
		{"metadata leader, removal agreed on", true, nodeIs("leaving"), leads(0)},
		{"leaving node", true, nodeIs("leaving"), itself},
		{"leader of data, node leaves", true, nodeIs("leaving"), leads(2)},
	}
}

// nodeIs waits for a state of the node.
func nodeIs(state string) func(*testCluster, int) error {
	return func(c *testCluster, id int) error {
		st, err := c.Status(c.Running()[0])
		if err != nil {
			return err
		}
		for _, n := range st.Nodes {
			if n.ID == id && (n.State == state || n.State == "removed") {
				return nil
			}
		}
		return fmt.Errorf("node %d is not %s yet", id, state)
	}
}

// hasReplica waits until the node is in some data group: as a learner or more, or as a voter.
func hasReplica(votes bool) func(*testCluster, int) error {
	return func(c *testCluster, id int) error {
		st, err := c.Status(c.Running()[0])
		if err != nil {
			return err
		}
		for _, g := range st.Groups {
			for i, n := range append(g.Voters, g.Learners...) {
				if n == id && g.ID != 0 && (!votes || i < len(g.Voters)) {
					return nil
				}
			}
		}
		return fmt.Errorf("node %d is in no data group yet", id)
	}
}

// leaderNow asks running nodes in turn until one knows the leader.
func (c *testCluster) leaderNow(t *testing.T, group uint64) (leader int) {
	t.Helper()
	c.eventually(t, "a leader is known", func() error {
		for _, id := range c.Running() {
			if l, _, err := c.Leader(id, group); err == nil && l != 0 && c.nodes[l-1].Started() {
				leader = l
				return nil
			}
		}
		return errors.New("nobody knows one")
	})
	return leader
}

// TestMembersUnderKills lets a fourth node join three and leave again, under load, and kills with
// SIGKILL the victim of a kill point. Once the victim runs again, the cluster must reach the same
// state as without the kill, and have every acknowledged write.
func TestMembersUnderKills(t *testing.T) {
	c := startCluster(t)
	writes := new(WriteLoad)
	load, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()

	stores := paced(c.dialAll(t))
	wg.Go(func() { writes.Fill(load, stores, 4, "kills", 0) })
	all := killPoints()
	for i := range min(*killPointCount, len(all)) {
		p := all[i*len(all)/min(*killPointCount, len(all))]
		must(t, c.Prepare(testbed.Join))
		id := c.Size()
		began := time.Now()
		must(t, c.Start(id))
		if !p.leaves {
			c.killAt(t, p, id)
		}

		c.awaitSettled(t, 3, 1, 2, 3, id)
		joined := time.Since(began)
		removal := make(chan error, 1)
		go func() {
			_, err := c.Command("member", "remove", strconv.Itoa(id))
			removal <- err
		}()
		if p.leaves {
			c.killAt(t, p, id)
		}

		// the metadata leader may have been killed during the command, so repeat it
		if err := <-removal; err != nil {
			_, err := c.Command("member", "remove", strconv.Itoa(id))
			must(t, err)
		}

		c.awaitSettled(t, 3, 1, 2, 3)
		c.expectExit(t, id, 10)
		t.Logf("%s: joined after %v, gone after %v",
			p.name, joined.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
	}

	stop()
	wg.Wait()
	acked, unsure, refused := writes.Counts()
	t.Logf("%d writes acknowledged, %d unknown, %d refused", acked, unsure, refused)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, writes.Verify(ctx, c.dialAll(t)))
}

// killAt kills p's victim when p is reached, and starts it again.
func (c *testCluster) killAt(t *testing.T, p killPoint, id int) {
	t.Helper()
	c.poll(t, p.name, 20*time.Millisecond, func() error { return p.reached(c, id) })
	victim := p.victim(t, c, id)
	c.Kill(victim)
	must(t, c.Start(victim))
}
