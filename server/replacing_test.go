//go:build integration

package server

import (
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/raft/wire"
)

// join starts a new node, which joins through the nodes that have run.
func (c *pathCluster) join(id wire.NodeID) {
	members := slices.Sorted(maps.Values(c.peers))
	c.peers[id], c.dirs[id] = fmt.Sprintf("127.0.0.%d:7400", id), c.t.TempDir()
	c.edit = func(cfg *flotilla.Config) { cfg.InitialCluster, cfg.Join = nil, members }
	c.start(id)
}

// await returns how long it has taken until done, and fails the test after limit.
func (c *pathCluster) await(what string, limit time.Duration, done func() bool) time.Duration {
	c.t.Helper()
	began := time.Now()
	for !done() {
		if time.Since(began) > limit {
			c.t.Fatalf("not within %v: %s", limit, what)
		}
		time.Sleep(250 * time.Millisecond)
	}
	return time.Since(began)
}

// awaitWhole waits as an autoscaling group does, for /readyz?whole at one node.
func (c *pathCluster) awaitWhole(at wire.NodeID, limit time.Duration) time.Duration {
	c.t.Helper()
	return c.await("the cluster is whole", limit, func() bool {
		answer := httptest.NewRecorder()
		c.nodes[at].server.readyz(answer, httptest.NewRequest(http.MethodGet, "/readyz?whole", nil))
		return answer.Code == http.StatusOK
	})
}

func TestMachinesReplaceEachOtherByTheProbeAlone(t *testing.T) {
	onSimulatedPaths(t, func(t *testing.T, c *pathCluster) {
		c.startAll()
		running := []wire.NodeID{1, 2, 3}
		for _, round := range []struct{ gap, limit time.Duration }{
			{0, 75 * time.Second},
			{70 * time.Second, 10 * time.Second},
			{5 * time.Second, 70 * time.Second},
		} {
			old, next := running[0], running[2]+1
			running = append(running[1:], next)
			c.nodes[old].kill()
			time.Sleep(round.gap) // the new machine boots
			c.join(next)
			took := c.awaitWhole(next, round.limit)
			if round.gap+took < time.Minute {
				t.Errorf("node %d is replaced after only %v", old, round.gap+took)
			}
			for g := range c.nodes[next].host.View().Live() {
				if !slices.Equal(g.Members.Voters, running) {
					t.Fatalf("node %d says whole, while group %d has the voters %v", next, g.ID, g.Members.Voters)
				}
			}
		}
	})
}
